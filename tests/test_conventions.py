"""Project conventions that no linter checks, and the linters themselves. Import rules are contracts in `pyproject.toml`."""

from __future__ import annotations

import ast
import os
import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from functools import cache
from graphlib import TopologicalSorter
from pathlib import Path

import pytest
from pyspark.sql import functions

from pfspark.model.schemas import STORED_TABLES

ROOT = Path(__file__).parents[1]
TOP_LEVEL = {"README.md", "conf", "notebooks", "pfspark", "pyproject.toml", "tests"}
ORACLE = ROOT / "tests" / "sim" / "oracle.py"

PHASES = ("pfspark.replication.pipeline", "pfspark.replication.phases")
PURE = ("pfspark.rules", *PHASES)

NO_CACHING = "the scheduler materializes every rule that is not `inline`"
NO_COLLECTING = "return a DataFrame instead of a driver value"
NO_IO = "take DataFrames as arguments and return new rows"
NO_RANDOMNESS = "derive it from the IDs with xxhash64, so that every run and partitioning gives the same result"
NO_SYSTEM_TIME = "join `clock` on org and use its `now`"
NO_PYTHON = "use a window, a join or a higher-order function"
NO_ARBITRARY_ROW = "the row is arbitrary; use min_by, max_by or a window with a total order"
IMPURE_CALLS = {
    **dict.fromkeys(("cache", "checkpoint", "localCheckpoint", "persist", "unpersist"), NO_CACHING),
    **dict.fromkeys(("collect", "foreach", "foreachPartition", "head", "isEmpty", "tail", "take"), NO_COLLECTING),
    **dict.fromkeys(("toArrow", "toLocalIterator", "toPandas"), NO_COLLECTING),
    **dict.fromkeys(("createDataFrame", "getOrCreate"), NO_IO),
    **dict.fromkeys(("monotonically_increasing_id", "rand", "randn", "shuffle", "spark_partition_id"), NO_RANDOMNESS),
    **dict.fromkeys(("uuid", "uuid4"), NO_RANDOMNESS),
    **dict.fromkeys(("current_date", "current_timestamp", "localtimestamp", "now", "today", "utcnow"), NO_SYSTEM_TIME),
    **dict.fromkeys(("applyInArrow", "applyInPandas", "arrow_udf", "mapInArrow", "mapInPandas", "pandas_udf", "udf"), NO_PYTHON),
}
IO_ATTRIBUTES = {"read", "readStream", "sparkSession", "write", "writeStream", "writeTo"}
ORDER_DEPENDENT = {"any_value", "first", "first_value", "last", "last_value"}
IMPURE_SQL = re.compile(
    r"\b(any_value|current_date|current_timestamp|first|last|first_value|last_value|monotonically_increasing_id|now|rand|"
    r"randn|shuffle|uuid)\s*\(",
    re.IGNORECASE,
)

CLASSIC_API = {"_jdf", "_jsc", "_jsparkSession", "_jvm", "_sc", "rdd", "sparkContext"}
SESSION_MODULES = {
    *(f"pfspark.spark.runtime.{name}" for name in ("file_systems", "requirements", "submit_logging", "tuning")),
    *(f"pfspark.spark.execution.{name}" for name in ("prepared", "repeatable_query", "small")),
    *(f"pfspark.spark.jobs.{name}" for name in ("labels", "threads", "watchdog")),
    "pfspark.spark.connect_child",
    "pfspark.spark.session",
}
"""The modules that start, inspect and tune sessions. Only they may use the classic API."""
NOT_IN_CONNECT = "Spark Connect lacks it; use DataFrames and SQL, or move the code to a session module"
SERVERLESS = {
    "Caching and checkpoints": {"cache", "persist", "unpersist", "checkpoint", "localCheckpoint", "cacheTable"},
    "RDDs and the SparkContext": {*CLASSIC_API, "sqlContext", "parallelize"},
    "Session settings": {"conf.set", "conf.unset", "newSession"},
    "Global views": {"createGlobalTempView", "createOrReplaceGlobalTempView"},
    "Jars and files for executors": {"addArtifact", "addArtifacts", "addJar", "addFile"},
}
"""The calls that Databricks serverless compute refuses, by their row in the manual."""
OLDEST_SPARK = (4, 0)
"""The Spark version of the oldest supported runtime, Databricks Runtime 17.3 LTS."""
PROFILES = {"exchange_2000", "exchange_2003", "exchange_2007", "modern"}
LOCALITY = {
    "REMOTE", "delta_rs_path", "driver", "driver_files", "files_are_local", "is_absolute_directory", "is_readable_on_driver",
    "isabs", "local_folder", "lookup_cost", "may_be_shared", "unambiguous_local_folder",
}  # fmt: skip
"""The names that tell whether a lake is a local directory."""
BACKEND_CHOICE = "pfspark.storage.backends.parts"
KINDS_OF_BACKEND = ("pfspark.storage.backends.local", "pfspark.storage.backends.peer")
LOCATION_QUESTIONS = {"DirectoryLocation", "SchemaLocation", "resolve", "unambiguous_local_folder"}
MAX_STORAGE_METHODS = 16
"""The most public methods and properties of a class in `storage/backends/`."""
READERS = {"arrow", "read_deferred", "read_if_small", "read_ledger", "read_raw"}
"""The methods of `Snapshot` and `Tables`, besides `read`, that choose how a table is read."""
READER_MODULES = {"delta_log", "delta_rs", "delta_rs_cache", "deltalake", "fetching"}
READ_WITHOUT_THE_LEDGER = "pfspark.maintenance"
EDIT_WRITERS = {
    "pfspark.lake.editing.edit_writer",
    # These are in layers below `lake`, and append no new edit of a user.
    "pfspark.replication.hosts.rejoining",
    "pfspark.replication.redating",
    "pfspark.sim.lake_writer",
}
VAGUE_NAMES = {"base", "common", "core", "helper", "helpers", "manager", "util", "utils"}


@cache
def modules() -> dict[str, ast.Module]:
    """Parse every module of the package and the oracle, by dotted name."""
    files = [*sorted((ROOT / "pfspark").rglob("*.py")), ORACLE]
    return {
        ".".join(file.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__"): ast.parse(file.read_text(), str(file))
        for file in files
    }


def imports(tree: ast.AST) -> Iterator[tuple[int, str]]:
    """Yield the line and qualified name of every import."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            yield from ((node.lineno, name.name) for name in node.names)
        elif isinstance(node, ast.ImportFrom):
            yield from ((node.lineno, f"{node.module}.{name.name}") for name in node.names)


def calls(tree: ast.AST) -> Iterator[ast.Call]:
    return (node for node in ast.walk(tree) if isinstance(node, ast.Call))


def callee(call: ast.Call) -> str:
    """Return the last name of a call, such as `count` for `rows.where(…).count()`."""
    return call.func.attr if isinstance(call.func, ast.Attribute) else getattr(call.func, "id", "")


def strings(tree: ast.AST) -> Iterator[tuple[int, str]]:
    """Yield the strings that may contain SQL: all except docstrings."""
    docstrings = {id(node.value) for node in ast.walk(tree) if isinstance(node, ast.Expr)}
    for node in ast.walk(tree):
        if isinstance(node, ast.Constant) and isinstance(node.value, str) and id(node) not in docstrings:
            yield node.lineno, node.value


def rules_are_pure(module: str, tree: ast.AST) -> Iterator[str]:
    if not module.startswith(PURE):
        return
    windowed = {id(call.func.value) for call in calls(tree) if callee(call) == "over"}  # the f(…) in f(…).over(…)
    for line, target in imports(tree):
        name = target.split(".")[-1]
        if target.startswith("pyspark") and (name in IMPURE_CALLS or name == "SparkSession"):
            yield f"line {line} imports {target}: {IMPURE_CALLS.get(name, NO_IO)}"
    for call in calls(tree):
        name = callee(call)
        if name in IMPURE_CALLS:
            yield f"line {call.lineno} calls {name}: {IMPURE_CALLS[name]}"
        elif name == "count" and not call.args and not call.keywords:
            yield f"line {call.lineno} calls count(): {NO_COLLECTING}; for groups, use .agg(F.count(F.lit(1)).alias(…))"
        elif name in ORDER_DEPENDENT and id(call) not in windowed:
            yield f"line {call.lineno} calls {name}: {NO_ARBITRARY_ROW}"
    for node in ast.walk(tree):
        if isinstance(node, ast.Attribute) and node.attr in IO_ATTRIBUTES:
            yield f"line {node.lineno} uses {node.attr}: {NO_IO}"
    for line, text in strings(tree):
        if match := IMPURE_SQL.search(text):
            name = match[1].lower()
            yield f"line {line} calls {name} in SQL: {IMPURE_CALLS.get(name, NO_ARBITRARY_ROW)}"


def code_runs_on_spark_connect(module: str, tree: ast.AST) -> Iterator[str]:
    if module in SESSION_MODULES:
        return
    for line, target in imports(tree):
        if target.split(".")[0] == "delta" or target in {"pyspark.SparkContext", "pyspark.core.context.SparkContext"}:
            yield f"line {line} imports {target}: {NOT_IN_CONNECT}"
    for node in ast.walk(tree):
        name = node.attr if isinstance(node, ast.Attribute) else node.id if isinstance(node, ast.Name) else ""
        if name in CLASSIC_API:
            yield f"line {node.lineno} uses {name}: {NOT_IN_CONNECT}"


def code_runs_on_serverless(module: str, tree: ast.AST) -> Iterator[str]:
    if module in SESSION_MODULES or module.startswith(PURE):  # `rules_are_pure` checks the latter
        return
    if module in (
        "pfspark.spark.scratch.checkpoint",
        "pfspark.spark.scratch.spill",
    ):  # scratch tables replace refused checkpoints
        return
    for call in calls(tree):
        name = callee(call)
        receiver = call.func.value if isinstance(call.func, ast.Attribute) else None
        qualified = f"{receiver.attr}.{name}" if isinstance(receiver, ast.Attribute) else name
        for feature, refused in SERVERLESS.items():
            if {name, qualified} & (refused - CLASSIC_API) and not (name == "cache" and receiver is None):
                yield f"line {call.lineno} calls {qualified}: serverless compute refuses {feature}; move it to a session module"
    for line, text in strings(tree):
        if re.match(r"\s*(cache|uncache)\s+(lazy\s+)?table\b|\s*set\s+spark\.", text, re.IGNORECASE):
            yield f"line {line} runs {text!r} in SQL: serverless compute refuses it"


def code_runs_on_oldest_spark(module: str, tree: ast.AST) -> Iterator[str]:
    for line, target in imports(tree):
        if target == "pyspark.sql.pandas.types.to_arrow_schema" and module != "pfspark.spark.data.conversion":
            yield f"line {line} imports {target}: its parameters differ by version; use pfspark.spark.data.conversion"
    for node in ast.walk(tree):
        if isinstance(node, ast.Attribute) and isinstance(node.value, ast.Name) and node.value.id == "F":
            since = re.search(r"versionadded:: (\d+)\.(\d+)", getattr(functions, node.attr).__doc__ or "")
            if since and (int(since[1]), int(since[2])) > OLDEST_SPARK:
                yield f"line {node.lineno} calls F.{node.attr}: it needs Spark {since[1]}.{since[2]}, but 4.0 is supported"


def exchange_versions_differ_by_data(module: str, tree: ast.AST) -> Iterator[str]:
    for node in ast.walk(tree):
        if isinstance(node, ast.Compare | ast.MatchValue):
            parts = list(ast.walk(node))
            names = {part.id for part in parts if isinstance(part, ast.Name)}
            names |= {part.attr for part in parts if isinstance(part, ast.Attribute)}
            names |= {part.value for part in parts if isinstance(part, ast.Constant)}
            # A replicated table has generations of its own, which a reseed starts.
            is_about_tables = module.startswith(("pfspark.sync.table", "pfspark.sync.replicate", "pfspark.sync.switchover"))
            if names & (PROFILES if is_about_tables else PROFILES | {"generation"}):
                yield f"line {node.lineno} branches on the Exchange version: read a profile option from `clock` instead"


def phases_bind_each_name_once(module: str, tree: ast.AST) -> Iterator[str]:
    if not module.startswith(PHASES):
        return
    for function in ast.walk(tree):
        if isinstance(function, ast.FunctionDef):
            seen: set[str] = set()
            for node in ast.walk(function):
                if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
                    if node.id in seen:
                        yield f"line {node.lineno} binds {node.id} again: give each DataFrame its own name"
                    seen.add(node.id)


def edits_have_one_writer(module: str, tree: ast.AST) -> Iterator[str]:
    if module in EDIT_WRITERS:
        return
    for call in calls(tree):
        appends_edits = callee(call) == "append" and len(call.args) > 1 and getattr(call.args[0], "value", None) == "edits"
        if appends_edits and not ast.unparse(call.func).endswith("state.append"):  # the replication state is in memory
            yield f"line {call.lineno} appends to `edits`: call `edit_writer.append_edits`, which writes the bodies first"


def only_storage_knows_where_a_lake_is(module: str, tree: ast.AST) -> Iterator[str]:
    if module.startswith("pfspark.storage"):
        return
    used = [(line, target.rpartition(".")[2]) for line, target in imports(tree)]
    used += [(node.lineno, node.attr) for node in ast.walk(tree) if isinstance(node, ast.Attribute)]
    for line, name in used:
        if name in LOCALITY:
            yield f"line {line} uses {name}: move the decision or the operation into `pfspark.storage`"


def only_the_choice_of_backend_asks_where_a_lake_is(module: str, tree: ast.AST) -> Iterator[str]:
    if module == BACKEND_CHOICE:
        return
    advice = "add a method to a part of the backend, and implement it for each kind of storage"
    is_local_part = module.startswith(KINDS_OF_BACKEND)
    for line, target in imports(tree):
        if not is_local_part and (target.startswith(KINDS_OF_BACKEND[0]) or target.endswith(".SchemaLocation")):
            yield f"line {line} imports {target}: {advice}"
    for node in ast.walk(tree):
        if isinstance(node, ast.Attribute):
            text = ast.unparse(node)
            is_resolution = node.attr in LOCATION_QUESTIONS and text.startswith("locations.")
            if is_resolution or (text.endswith("location.path") and not is_local_part):
                yield f"line {node.lineno} uses {text}: {advice}"
        elif isinstance(node, ast.Call) and callee(node) == "isinstance" and ast.unparse(node.args[1]) in LOCATION_QUESTIONS:
            yield f"line {node.lineno} tests the kind of a location: {advice}"


def backend_parts_stay_small(module: str, tree: ast.AST) -> Iterator[str]:
    for node in ast.walk(tree):
        if module.startswith("pfspark.storage.backends") and isinstance(node, ast.ClassDef):
            public = [each for each in node.body if isinstance(each, ast.FunctionDef) and not each.name.startswith("_")]
            if len(public) > MAX_STORAGE_METHODS:
                yield f"line {node.lineno} gives {node.name} {len(public)} public methods: split it by job"


def only_storage_chooses_a_reader(module: str, tree: ast.AST) -> Iterator[str]:
    if module.startswith("pfspark.storage"):
        return
    for line, target in imports(tree):
        if READER_MODULES & {*target.split(".")}:
            yield f"line {line} imports {target}: use `Snapshot.relation`"
    forbidden = READERS if module.startswith(READ_WITHOUT_THE_LEDGER) else READERS | {"raw_relation"}
    for call in calls(tree):
        if isinstance(call.func, ast.Attribute) and (callee(call) in forbidden or reads_a_table(call)):
            yield f"line {call.lineno} calls {callee(call)}: use `Snapshot.relation`"


def reads_a_table(call: ast.Call) -> bool:
    """Tell `Snapshot.read` and `Tables.read` from other methods of that name, by their receiver or their argument."""
    if callee(call) != "read" or not call.args:
        return False
    return getattr(call.args[0], "value", None) in STORED_TABLES or bool(re.search("snapshot|tables", ast.unparse(call.func)))


def unreachable_paths_are_not_absent(module: str, tree: ast.AST) -> Iterator[str]:
    for call in calls(tree):
        if callee(call) in ("exists", "is_dir", "is_file") and not (call.args or call.keywords):
            yield f"line {call.lineno} calls Path.{callee(call)}, which hides I/O errors: use pfspark.config.presence"


CHECKS: list[Callable[[str, ast.AST], Iterator[str]]] = [
    backend_parts_stay_small,
    code_runs_on_oldest_spark,
    code_runs_on_serverless,
    code_runs_on_spark_connect,
    edits_have_one_writer,
    exchange_versions_differ_by_data,
    only_storage_chooses_a_reader,
    only_storage_knows_where_a_lake_is,
    only_the_choice_of_backend_asks_where_a_lake_is,
    phases_bind_each_name_once,
    rules_are_pure,
    unreachable_paths_are_not_absent,
]


@pytest.mark.parametrize("check", CHECKS)
def test_source_follows_convention(check: Callable[[str, ast.AST], Iterator[str]]) -> None:
    violations = [f"{module} {violation}" for module, tree in modules().items() for violation in check(module, tree)]
    assert not violations, "\n" + "\n".join(violations)


@pytest.mark.parametrize(
    ("module", "source", "message"),
    [
        ("pfspark.rules.state", "from pyspark.sql.functions import rand", "functions.rand: derive it"),
        ("pfspark.query.state.status", "rows = snapshot.arrow(name)", "calls arrow: use `Snapshot.relation`"),
        ("pfspark.query.state.status", "rows = tables.snapshot().read(name)", "calls read: use `Snapshot.relation`"),
        ("pfspark.query.state.status", "rows = latest.read('edits')", "calls read: use `Snapshot.relation`"),
        ("pfspark.query.state.status", "rows = tables.raw_relation(name)", "calls raw_relation: use `Snapshot.relation`"),
        ("pfspark.query.state.status", "from deltalake import DeltaTable", "imports deltalake.DeltaTable"),
        ("pfspark.query.state.status", "is_fast = tables.driver.is_available", "uses driver: move the decision"),
        ("pfspark.rules.state", "from pyspark.sql import SparkSession", "take DataFrames as arguments"),
        ("pfspark.rules.state", "n = frame.count()", "line 1 calls count(): return a DataFrame"),
        ("pfspark.rules.state", "rows = frame.where(x).collect()", "calls collect: return a DataFrame"),
        ("pfspark.replication.pipeline", "frame = frame.cache()", "calls cache: the scheduler materializes"),
        ("pfspark.rules.state", "at = datetime.now(UTC)", "calls now: join `clock`"),
        ("pfspark.rules.state", "x = F.first('a')", "calls first: the row is arbitrary"),
        ("pfspark.rules.state", "x = F.expr('max(a) + uuid ()')", "calls uuid in SQL: derive it"),
        ("pfspark.rules.state", "x = F.expr('LAST(a)')", "calls last in SQL: the row is arbitrary"),
        ("pfspark.rules.state", "frame.write.save(path)", "uses write: take DataFrames"),
        ("pfspark.storage.rounds.ledger", "spark.sparkContext.setJobGroup('a', 'b')", "uses sparkContext: Spark Connect lacks"),
        (
            "pfspark.storage.rounds.ledger",
            "from delta.tables import DeltaTable",
            "imports delta.tables.DeltaTable: Spark Connect",
        ),
        ("pfspark.storage.rounds.ledger", "x = frame.rdd", "uses rdd: Spark Connect lacks"),
        ("pfspark.lake.importing.mail", "x = frame.persist()", "serverless compute refuses Caching and checkpoints"),
        ("pfspark.storage.rounds.ledger", "spark.conf.set('spark.a', 'b')", "calls conf.set: serverless compute refuses Session"),
        ("pfspark.storage.rounds.ledger", "spark.sql('CACHE TABLE x')", "in SQL: serverless compute refuses it"),
        ("pfspark.query.state.gaps", "x = frame.localCheckpoint()", "serverless compute refuses Caching"),
        ("pfspark.rules.state", "if policy.generation == 2000: pass", "branches on the Exchange version"),
        ("pfspark.rules.state", "x = F.when(F.col('profile') == 'exchange_2000', 1)", "branches on the Exchange version"),
        ("pfspark.config.policy", "match profile:\n    case 'modern': pass", "line 2 branches on the Exchange version"),
        ("pfspark.replication.phases.delivery", "def f():\n    a = 1\n    a = 2", "line 3 binds a again"),
        ("pfspark.lake.items", "context.tables.append('edits', rows)", "appends to `edits`: call `edit_writer"),
        ("pfspark.storage.scratch", "if tables.location.path is None: pass", "uses tables.location.path: add a method"),
        ("pfspark.storage.scratch", "x = isinstance(location, DirectoryLocation)", "tests the kind of a location"),
        ("pfspark.storage.tables", "from pfspark.storage.backends.local.log import LocalLog", "LocalLog: add a method"),
        ("pfspark.storage.tables", "x = locations.resolve(where, session)", "uses locations.resolve: add a method"),
        ("pfspark.replication.runner", "from os.path import isabs", "uses isabs: move the decision"),
        ("pfspark.storage.tables", "x = lake_dir.exists()", "calls Path.exists, which hides I/O errors"),
        ("pfspark.query.state.gaps", "x = F.chr('a')", "line 1 calls F.chr: it needs Spark 4.1"),
        (
            "pfspark.storage.rounds.ledger",
            "from pyspark.sql.pandas.types import to_arrow_schema",
            "use pfspark.spark.data.conversion",
        ),
    ],
)
def test_violation_is_reported(module: str, source: str, message: str) -> None:
    [violation] = [each for check in CHECKS for each in check(module, ast.parse(source))]
    assert message in violation


@pytest.mark.parametrize(
    ("module", "source"),
    [
        ("pfspark.rules.state", "from pfspark import cntext\nfrom pfspark.model import constants"),
        ("pfspark.rules.state", "x = frame.groupBy('a').agg(F.count(F.lit(1)), F.count('b'))"),
        ("pfspark.rules.state", "x = F.first('a', ignorenulls=True).over(window)"),
        ("pfspark.rules.state", "'''Not now() and not uuid().'''\nx = clock.now"),
        ("pfspark.rules.state", "def f():\n    '''The last (highest) number.'''\n    return frame['now']"),
        ("pfspark.spark.session", "from pyspark import SparkContext\nx = SparkContext._jvm"),
        ("pfspark.spark.runtime.tuning", "x = frame.persist()"),
        ("pfspark.storage.rounds.ledger", "x = spark.conf.get('spark.a', None)"),
        ("pfspark.cli", "@cache\ndef f(): pass\ng = cache(f)"),
        ("pfspark.cli", "profile: str = 'exchange_2007'"),
    ],
)
def test_valid_code_is_accepted(module: str, source: str) -> None:
    assert [each for check in CHECKS for each in check(module, ast.parse(source))] == []


def test_modules_form_no_import_cycle() -> None:
    """Imports inside functions count too."""
    graph = {
        module: {target if target in modules() else target.rpartition(".")[0] for _, target in imports(tree)} - {module}
        for module, tree in modules().items()
    }
    order = list(TopologicalSorter(graph).static_order())  # raises CycleError, which names the modules
    assert order.index("pfspark.replication.state") < order.index("pfspark.replication.advance")


def test_file_names_are_specific() -> None:
    files = [file for folder in ("pfspark", "tests", "notebooks") for file in (ROOT / folder).rglob("*")]
    vague = [str(file.relative_to(ROOT)) for file in files if VAGUE_NAMES & set(file.stem.lower().split("_"))]
    assert not vague, f"{vague}: name each file after its subject"


def test_top_level_has_only_the_expected_entries() -> None:
    try:
        command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
        paths = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout.split("\0")
    except (OSError, subprocess.CalledProcessError):  # an unpacked archive
        paths = [path.name for path in ROOT.iterdir()]
    top = {path.split("/")[0] for path in paths if path and not path.startswith(".")}
    assert top <= TOP_LEVEL, f"{top - TOP_LEVEL}: move it into one of {sorted(TOP_LEVEL)}"


def test_readme_marks_the_demo_and_test_commands() -> None:
    """`.ci/run` extracts the test command by this marker."""
    readme = (ROOT / "README.md").read_text()
    blocks = re.findall(r"^<!-- command: (\w+) -->\n```bash\n(.+?)\n```$", readme, re.MULTILINE | re.DOTALL)
    assert [name for name, _ in blocks] == ["demo", "test"]
    assert dict(blocks)["demo"].endswith("pfspark demo")
    assert "-m pytest" in dict(blocks)["test"]


def test_manual_lists_the_serverless_restrictions() -> None:
    _, _, table = (ROOT / "pfspark" / "docs" / "databricks.md").read_text().partition("| Unavailable on serverless |")
    rows = table.partition("\n\n")[0].splitlines()[2:]
    assert [row.split("|")[1].strip() for row in rows] == list(SERVERLESS)


def test_building_the_cli_imports_no_large_library() -> None:
    """These imports would delay `pfspark --help` and `pfspark set`."""
    heavy = {"numpy", "pandas", "plotly", "pyarrow", "pyspark", "rich"}
    script = "import sys; from pfspark.cli import app; app(); print(*sorted({name.split('.')[0] for name in sys.modules}))"
    done = subprocess.run([sys.executable, "-c", script], cwd=ROOT, capture_output=True, text=True, check=True)
    assert "pfspark" in done.stdout.split()
    assert heavy & set(done.stdout.split()) == set()


LINTERS = {
    "ruff-check": ["-m", "ruff", "check", "--output-format=concise"],
    "ruff-format": ["-m", "ruff", "format", "--check"],
    "import-linter": [str(Path(sys.executable).with_name("lint-imports"))],
    "mypy": ["-m", "mypy", "--strict", "pfspark"],
    "mypy-oracle": ["-m", "mypy", "--strict", str(ORACLE)],
}


@pytest.mark.parametrize("linter", LINTERS)
def test_linter_passes(linter: str) -> None:
    # A shared cache spares mypy from checking every copy of the tree from scratch.
    caches = os.environ.get("XDG_CACHE_HOME")
    defaults = {"MYPY_CACHE_DIR": str(Path(caches).absolute() / "pfspark" / "mypy")} if caches else {}
    done = subprocess.run([sys.executable, *LINTERS[linter]], cwd=ROOT, env=defaults | os.environ, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
