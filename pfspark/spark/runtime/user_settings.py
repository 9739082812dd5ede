"""The Spark settings that a user has configured for a new JVM, and their combination with those of pfspark.

The class path and the options of a JVM must be known before it starts, so the settings are read as `spark-submit` reads them.
"""

from __future__ import annotations

import logging
import os
import re
import shlex
from collections.abc import Iterator, Mapping
from pathlib import Path

from pfspark.errors import SparkStartError

logger = logging.getLogger(__name__)

SUBMIT_VARIABLE = "PYSPARK_SUBMIT_ARGS"
CLASS_PATH, JAVA_OPTIONS = "spark.driver.extraClassPath", "spark.driver.extraJavaOptions"
MEMORY, EXTENSIONS, CATALOG = "spark.driver.memory", "spark.sql.extensions", "spark.sql.catalog.spark_catalog"
JARS, PACKAGES = "spark.jars", "spark.jars.packages"
FILE_LOG_STORE = "spark.delta.logStore.file.impl"

_OPTIONS = {
    "--driver-class-path": CLASS_PATH,
    "--driver-java-options": JAVA_OPTIONS,
    "--driver-memory": MEMORY,
    "--jars": JARS,
    "--master": "spark.master",
    "--packages": PACKAGES,
}
"""The options of `spark-submit` that stand for a setting, and take precedence over its `--conf`."""
_DEFAULTS = {
    FILE_LOG_STORE: ".+",
    MEMORY: ".+",
    "spark.hadoop.hadoop.tmp.dir": ".+",
    "spark.hadoop.spark.sql.streaming.checkpointFileManagerClass": ".+",
    "spark.master": r"local(\[.*\])?",  # the session is bound to the loopback interface
    CATALOG: r"(?i).*(delta|unitycatalog).*",  # other catalogs cannot open a Delta table by its path
    "spark.sql.warehouse.dir": ".+",
}
"""The settings in which pfspark yields to a user's value that matches the pattern.

The others protect the lake, or tune a session for which the `spark-defaults.conf` of a cluster would not suit.
"""
_COLLECTOR = re.compile(r"-XX:\+Use(?:Serial|Parallel|G1|Z|Shenandoah|Epsilon)GC\b")
_PROPERTY = re.compile(r"((?:\\.|[^\\\s=:])*)\s*[=:]?\s*(.*)")
_ESCAPES = {"t": "\t", "n": "\n", "r": "\r", "f": "\f"}


def read(spark_home: Path) -> dict[str, str]:
    """Return the settings in `PYSPARK_SUBMIT_ARGS`, in its `--properties-file` and in `spark-defaults.conf`.

    Raises:
        SparkStartError: If the variable cannot be split into arguments.
    """
    arguments = _arguments()
    pairs = [*_option_values(arguments)]
    options = dict(pairs)
    files = [Path(options["--properties-file"])] if "--properties-file" in options else []
    if not files or "--load-spark-defaults" in arguments:
        files.insert(0, Path(os.environ.get("SPARK_CONF_DIR") or spark_home / "conf") / "spark-defaults.conf")
    from_files = {key: value for file in files for key, value in _properties(file)}
    from_conf = dict(value.partition("=")[::2] for option, value in pairs if option in ("--conf", "-c"))
    return from_files | from_conf | {key: options[option] for option, key in _OPTIONS.items() if option in options}


def combine(own: Mapping[str, str], user: Mapping[str, str]) -> dict[str, str]:
    """Return pfspark's settings with the user's values in place of mere defaults, and with the lists of both joined."""
    settings = {**own, **{key: user[key] for key, pattern in _DEFAULTS.items() if re.fullmatch(pattern, user.get(key, ""))}}
    if user.get(CATALOG) not in (None, "", settings[CATALOG]):
        logger.warning(
            "Using Delta's catalog in place of %s. To keep that one, give it a name other than spark_catalog.", user[CATALOG]
        )
    if "spark.delta.logStore.class" in user and FILE_LOG_STORE not in user:  # Delta refuses to have both
        del settings[FILE_LOG_STORE]
    lists = [(CLASS_PATH, os.pathsep), (EXTENSIONS, ",")]
    if user.get(JARS) or user.get(PACKAGES):
        # These may hold the S3 connector. Delta must see its classes to commit, and from the class path it would not.
        own = {**own, CLASS_PATH: "", JARS: ",".join(Path(each).as_uri() for each in own[CLASS_PATH].split(os.pathsep))}
        lists.append((JARS, ","))
    for key, separator in lists:
        entries = (each.strip() for value in (user.get(key, ""), own[key]) for each in value.split(separator))
        settings[key] = separator.join(dict.fromkeys(filter(None, entries)))
    options, user_options = own[JAVA_OPTIONS], user.get(JAVA_OPTIONS, "")
    if _COLLECTOR.search(f"{user.get('spark.driver.defaultJavaOptions', '')} {user_options}"):  # a JVM refuses to have two
        options = _COLLECTOR.sub("", options)
    return settings | {JAVA_OPTIONS: f"{options} {user_options}".strip()}


def submit_arguments(settings: Mapping[str, str]) -> str:
    """Return `PYSPARK_SUBMIT_ARGS` with the lists of `combine` as its last options, which replace the user's."""
    *options, application = _arguments()
    joined = {option: settings.get(key) for option, key in _OPTIONS.items() if key in (CLASS_PATH, JAVA_OPTIONS, JARS)}
    lists = [each for option, value in joined.items() if value for each in (option, value)]
    return shlex.join([*options, *lists, application])


def _arguments() -> list[str]:
    try:
        return shlex.split(os.environ.get(SUBMIT_VARIABLE, "")) or ["pyspark-shell"]
    except ValueError as error:
        raise SparkStartError(f"Cannot read {SUBMIT_VARIABLE}: {error}. Quote its arguments as in a shell.") from error


def _option_values(arguments: list[str]) -> Iterator[tuple[str, str]]:
    """Yield each option that may hold a setting, with its value, from `--option value` or `--option=value`."""
    remaining = iter(arguments)
    for argument in remaining:
        option, has_value, value = argument.partition("=")
        if option in (*_OPTIONS, "--conf", "-c", "--properties-file"):
            yield option, value if has_value else next(remaining, "")


def _properties(file: Path) -> Iterator[tuple[str, str]]:
    """Yield the entries of a Java properties file."""
    try:
        lines = iter(file.read_text("utf-8", "replace").splitlines())
    except OSError as error:  # Spark reports it, unless the file is optional
        logger.info("Using no settings from %s: %s", file, error.strerror)
        return
    for line in map(str.lstrip, lines):
        if line and line[0] not in "#!":
            entry = line
            while (len(entry) - len(entry.rstrip("\\"))) % 2:  # an unescaped backslash continues the line
                entry = entry[:-1] + next(lines, "").lstrip()
            [(key, value), *_] = _PROPERTY.findall(entry)
            yield _unescape(key), _unescape(value).strip()


def _unescape(text: str) -> str:
    def character(escape: re.Match[str]) -> str:
        return chr(int(escape[1], 16)) if escape[1] else _ESCAPES.get(escape[2], escape[2])

    return re.sub(r"\\(?:u([0-9a-fA-F]{4})|(.))", character, text)
