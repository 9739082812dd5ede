"""Short commands import only the modules that they need."""

from __future__ import annotations

from pathlib import Path

from tests.support.processes import python

RUN_AND_LIST_IMPORTS = """
import contextlib, sys
from pfspark.__main__ import main
with contextlib.suppress(SystemExit):
    main()
print("loaded", *sorted({"pandas", "pfspark.lake", *HEAVY} & sys.modules.keys()))
"""
HEAVY = (
    "pfspark.replication.pipeline",
    "pfspark.rules.packing",
    "pfspark.sim.scenario",
    "pfspark.config.files.grammar",
    "pfspark.query.explain.causes",
    "pfspark.query.explain.lake_queries",
    "pfspark.query.reporting.html_report",
    "pfspark.cli.commands.maintenance",
    "pfspark.mail.rows",
)
PANDAS_SCRIPT = """
import sys
from pfspark.spark.runtime.lazy_pandas import disable_pandas, enable_pandas
disable_pandas()
import pyarrow as pa
print("pandas" in sys.modules, pa.array([1, None]).null_count)
enable_pandas()
import pandas
print(pa.array(pandas.Series([1, None])).null_count, pa.Table.from_pandas(pandas.DataFrame({"a": [1]})).num_rows)
"""


def test_commands_without_jvm_skip_heavy_imports(tmp_path: Path) -> None:
    lake = str(tmp_path / "lake")
    for args in (
        "init --profile modern", "store add PFS1 --site Redmond", "folder create /Sales --store PFS1", "store list",
        "post --store PFS1 --folder /Sales --text hello",
    ):  # fmt: skip
        done = python(f"HEAVY = {HEAVY}\n{RUN_AND_LIST_IMPORTS}", *args.split(), PFSPARK_LAKE=lake)
        assert done.stdout.splitlines()[-1] == "loaded pfspark.lake", (args, done.stderr)


def test_entry_point_imports_no_large_package() -> None:
    """Forwarding a command to the daemon needs none of them."""
    large = ("typer", "rich", "pydantic", "pyspark", "pyarrow", "pandas", "numpy", "asyncio")
    done = python(f"import sys, pfspark.__main__; print(*({set(large)} & sys.modules.keys()))")
    assert done.stdout == "\n"


def test_pandas_support_can_be_restored() -> None:
    """Once pandas is restored, Arrow converts its missing values to null instead of NaN."""
    assert python(PANDAS_SCRIPT).stdout.splitlines() == ["False 1", "1 1"]


def test_session_module_imports_pyspark_only_when_a_session_is_needed() -> None:
    done = python("import sys, pfspark.spark.session; print(sorted({'pyspark', 'py4j'} & sys.modules.keys()))")
    assert done.stdout == "[]\n", done.stderr
