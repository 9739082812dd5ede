"""Tests for the per-directory defaults in `pfspark.toml`."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.support.processes import NO_JAVA, environment, python, run_batch

MAIN = "from pfspark.__main__ import main; main()"
FILE = 'lake = "here"\norg = "acme"\nstore = "PFS1"\nengine = "off"\n'


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    (tmp_path / "pfspark.toml").write_text(FILE)
    return tmp_path


def run_commands(folder: Path, *commands: tuple[str, dict[str, str]]) -> list[tuple[int, str, str]]:
    """Run commands in order in `folder` without a JVM, each with its own extra environment variables."""
    return run_batch([(args.split(), folder, extra_env) for args, extra_env in commands], environment(**NO_JAVA), MAIN)


def test_file_supplies_option_defaults(folder: Path) -> None:
    args = ("init", "store add PFS1 --site Redmond", "folder create /Sales", "store list --json")
    results = run_commands(folder, *((each, {}) for each in args))
    assert [code for code, _, _ in results] == [0] * len(args), results
    assert (folder / "here" / "rounds").is_dir()
    _, stdout, stderr = results[-1]
    assert stderr == ""
    assert [(line["org"], line["store"]) for line in map(json.loads, stdout.splitlines())] == [("acme", "PFS1")]


def test_options_override_environment_which_overrides_file(folder: Path) -> None:
    first_env, second_env = ({"PFSPARK_LAKE": name, "PFSPARK_ORG": name} for name in ("there", "elsewhere"))
    results = run_commands(
        folder,
        ("init --lake there --org there", {}),
        ("init --lake elsewhere --org elsewhere", {}),
        ("store add E --site S", first_env),
        ("store add O --site S --lake elsewhere --org elsewhere", first_env),
        ("store list --json", first_env),
        ("store list --json", second_env),
    )
    assert [code for code, _, _ in results] == [0] * len(results), results
    assert not (folder / "here").exists()
    for store, (_, stdout, stderr) in zip("EO", results[-2:], strict=True):
        assert ([json.loads(line)["store"] for line in stdout.splitlines()], stderr) == ([store], "")


INVALID_FILES = {  # file content and the expected error message after the file name
    'lakee = "x"': ": Unknown key 'lakee'. Valid values: lake, org, store, engine, progress. Did you mean 'lake'",
    'jars = "/tmp/evil"': ": Unknown key 'jars'. Valid values: lake, org, store, engine",
    "lake = 7": ": lake: Invalid value 7. Use a non-empty string",
    'store = " "': ": store: Invalid value ' '. Use a non-empty string",
    'engine = "maybe"': ": engine: Invalid value 'maybe'. Use on or off",
    'lake = "a\\u0000b"': r": lake: Invalid value 'a\x00b'. Use a non-empty string",
    "lake = " + "[" * 5_000: ": Cannot parse the TOML: ",
    "lake = " + "1" * 5_000: ": Cannot parse the TOML: ",
    "a." * 20_000 + "a = 1": ":1: A dotted key has more than 32 parts",
    "# " + "x" * 2**16: ": The file is larger than 64 KiB. Shorten it.",
    "lake = ": ":1: Invalid TOML: ",
    "[lake]": ": lake: Invalid value {}. Use a non-empty string",
}


@pytest.fixture(scope="module")
def invalid_file_results(tmp_path_factory: pytest.TempPathFactory) -> dict[str, tuple[int, str, str]]:
    """Run a command with each invalid file, in separate directories, and return the results by file content."""
    folders = [tmp_path_factory.mktemp("unfit") for _ in INVALID_FILES]
    for folder, text in zip(folders, INVALID_FILES, strict=True):
        (folder / "pfspark.toml").write_text(text)
    results = run_batch([(["store", "list"], folder, {}) for folder in folders], environment(**NO_JAVA), MAIN)
    return dict(zip(INVALID_FILES, results, strict=True))


@pytest.mark.parametrize("text", INVALID_FILES, ids=range(len(INVALID_FILES)))
def test_invalid_file_is_reported_in_one_line(invalid_file_results: dict[str, tuple[int, str, str]], text: str) -> None:
    code, _, stderr = invalid_file_results[text]
    assert code == 1
    assert stderr.startswith(f"pfspark: pfspark.toml{INVALID_FILES[text]}")
    assert stderr.count("\n") == 1


def test_non_utf8_file_is_reported(tmp_path: Path) -> None:
    (tmp_path / "pfspark.toml").write_bytes(b"\xff\xfe\x00")
    result = python(MAIN, "--version", cwd=tmp_path, **NO_JAVA)
    assert (result.returncode, result.stdout) == (1, "")
    assert result.stderr.startswith("pfspark: pfspark.toml: Invalid TOML: ") and result.stderr.count("\n") == 1


def test_pydantic_is_not_imported_without_file(tmp_path: Path) -> None:
    script = "import sys; from pfspark.__main__ import configure; configure(); print('pydantic' in sys.modules)"
    assert python(script, cwd=tmp_path, **NO_JAVA).stdout == "False\n"


def test_empty_variable_falls_back_to_file(folder: Path) -> None:
    environments: list[dict[str, str]] = [{"PFSPARK_ENGINE": "OFF"}, {"PFSPARK_ENGINE": ""}]
    results = run_commands(folder, *(("--version", extra_env) for extra_env in environments), ("init", {"PFSPARK_LAKE": ""}))
    assert [code for code, _, _ in results] == [0, 0, 0], results
    assert (folder / "here" / "rounds").is_dir()


def test_invalid_variable_is_named_in_error(folder: Path) -> None:
    [(code, _, stderr)] = run_commands(folder, ("store list", {"PFSPARK_ENGINE": "maybe"}))
    message = "Invalid value 'maybe'. Use on or off. Did you mean 'on'?"
    assert (code, stderr) == (1, f"pfspark: PFSPARK_ENGINE: {message}\n")
