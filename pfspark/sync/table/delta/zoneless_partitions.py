"""Find TIMESTAMP partition values that are logged without a time zone, as by Delta before 3.3 and by other engines."""

from __future__ import annotations

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from pfspark.spark.data.conversion import to_records
from pfspark.storage.delta.quoting import literal
from pfspark.sync.table.delta import data_files, log_files
from pfspark.sync.table.delta.fallbacks import try_read
from pfspark.sync.table.delta.user_table import UserTable

_ADDED = "add struct<path:string,partitionValues:map<string,string>>"
_ZONELESS = "^[0-9-]+([ T][0-9:.]+)?$"


def find_zoneless_column(table: UserTable, versions: list[int] | None) -> str | None:
    """Return a partition column for which one of the table's present files has such a value.

    Only the files that the commits with these `versions` have added count, or all for None. A catalog that hides its log is
    taken to write the zone.
    """
    if versions == [] or log_files.are_hidden(table):
        return None
    files = _added_files(table, versions)
    of_columns = (log_files.column_metadata(table) or {}) if table.has_column_mapping else {}
    for name in table.time_partitions:
        logged_name = of_columns.get(name, {}).get(data_files.PHYSICAL_NAME, name)
        is_zoneless = f"lower(each.key) = lower({literal(logged_name)}) AND each.value RLIKE {literal(_ZONELESS)}"
        zoneless = files.where(f"exists(map_entries(partitionValues), each -> {is_zoneless})")
        if _has_rows(zoneless) and _has_rows(_with_present_rows(table, zoneless)):
            return name
    return None


def _added_files(table: UserTable, versions: list[int] | None) -> DataFrame:
    """Return the `path` and the `partitionValues` of the files that the log has added, which may have been removed since."""

    def read(kind: str, *names: str) -> DataFrame:
        reader = log_files.file_reader(table).schema(_ADDED).option("pathGlobFilter", f"*.{kind}").format(kind)
        return reader.load([log_files.path_in_log(table, each) for each in names]).select("add.*")

    if versions is not None and len(versions) <= data_files.MAX_FILES:
        return read("json", *(f"{each:020}.json" for each in versions))
    files = read("json", "").union(read("parquet", ""))
    # That directory exists only once a checkpoint has used it.
    sidecars = try_read(lambda: read("parquet", "_sidecars"), f"The log of {table.name.shown} has no sidecar files")
    return files if sidecars is None else files.union(sidecars)


def _with_present_rows(table: UserTable, files: DataFrame) -> DataFrame:
    """Return the names of those `files` from which the table has rows. Writers spell their directories in different ways."""
    rows = table.declared_rows()
    present = rows.select(rows.metadataColumn("_metadata")["file_name"].alias("name")).distinct()
    return files.select(F.substring_index("path", "/", -1).alias("name")).join(present, "name", "left_semi")


def _has_rows(rows: DataFrame) -> bool:
    return bool(to_records(rows.select(F.lit(1).alias("found")).limit(1)))
