"""Rules over the table `imap_mapping`, to which `pfspark sync` only appends."""

from __future__ import annotations

from pyspark.sql import DataFrame, Window
from pyspark.sql import functions as F

from pfspark.model.schemas import IMAP_MAPPING, OPTIONAL_TABLES
from pfspark.spark.dag import rule

KEY = OPTIONAL_TABLES[IMAP_MAPPING].key


@rule(like="rows")
def current_rows(rows: DataFrame) -> DataFrame:
    """Return the latest row of each key, unless it is a tombstone. Of rows with the same time, a tombstone takes precedence."""
    order = [F.col(name).desc() for name in dict.fromkeys(("at", "deleted", *rows.columns)) if name not in KEY]
    ranked = rows.withColumn("_rank", F.row_number().over(Window.partitionBy(*KEY).orderBy(*order)))
    return ranked.where("_rank = 1 AND deleted IS NOT TRUE").drop("_rank")
