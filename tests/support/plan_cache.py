"""Start plan reuse before a test counts or times jobs."""

from pfspark.spark.execution import small


def enable_plan_cache(spark):
    """Run the checks that enable plan reuse in a classic session now. Otherwise its first small step runs them."""
    small.reason_for_no_reuse(spark)
