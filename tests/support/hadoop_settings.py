"""A smaller Hadoop configuration for test sessions.

Spark serializes all of its thousand properties several times in each job on a Delta table, and compresses the name of the file
that each came from. For the tiny tables of the tests, that is a sixth of the JVM's work.
"""

DEFAULT_LOADERS = ("org.apache.hadoop.mapred.JobConf", "org.apache.hadoop.hdfs.HdfsConfiguration")
"""Classes whose first use adds default files, and so reloads every configuration."""


def trim_hadoop_configuration(spark):
    """Remove YARN's properties, and the record of where the others came from."""
    hadoop = spark._jsc.hadoopConfiguration()
    for name in DEFAULT_LOADERS:
        spark._jvm.java.lang.Class.forName(name)
    for name in hadoop.getPropsWithPrefix("yarn."):
        hadoop.unset(f"yarn.{name}")
    sources = hadoop.getClass().getDeclaredField("updatingResource")
    sources.setAccessible(True)
    sources.get(hadoop).clear()
