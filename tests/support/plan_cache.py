"""Start plan reuse before a test counts or times jobs."""

from pfspark.spark.execution import small


def enable_plan_cache(spark):
    """Run the checks that enable plan reuse in a classic session now. Otherwise its first small step runs them."""
    with small.keeping_active_session():
        small._children(spark).reuse.start(spark)
