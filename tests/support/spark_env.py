"""The parts of a JVM's `SparkEnv`. Py4J cannot call its methods, because their signatures name a class that PySpark lacks."""


def part_of_env(spark, getter: str, type_name: str):
    """Call a getter without reflecting on the other methods. `type_name` is that of its result, below `org.apache.spark`."""
    jvm = spark._jvm
    owner, result = (jvm.java.lang.Class.forName(f"org.apache.spark.{name}") for name in ("SparkEnv", type_name))
    invoke = jvm.java.lang.invoke
    handle = invoke.MethodHandles.publicLookup().findVirtual(owner, getter, invoke.MethodType.methodType(result))
    return handle.invokeWithArguments([spark.sparkContext._jsc.sc().env()])
