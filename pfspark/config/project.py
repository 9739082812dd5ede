"""Per-directory defaults from `pfspark.toml`. Environment variables and command-line options take precedence."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Annotated, Any, Literal

from pydantic import BeforeValidator

from pfspark.config.files.documents import parse_toml
from pfspark.config.resources import PROJECT_FILE
from pfspark.config.validation import ConfigModel, parsed_by
from pfspark.errors import PfsparkError, UsageError
from pfspark.model.units import invalid_value

MAX_FILE_BYTES = 2**16
"""Maximum file size in bytes. The directory may be untrusted, and every command that runs in it reads the file."""


def _text(value: object) -> str:
    if not isinstance(value, str) or not value.strip() or "\0" in value:
        raise invalid_value(value, "a non-empty string without NUL characters")
    return value.strip()


def _lower(value: object) -> object:
    return value.lower() if isinstance(value, str) else value


Text = Annotated[str, parsed_by(_text)]


class Configuration(ConfigModel):
    """Option defaults that can be set in `pfspark.toml` or in `PFSPARK_…` environment variables.

    The directory may be untrusted, so no setting names a file to execute or overwrite. The Delta jars and the results file can
    only be set through the environment or command-line options.
    """

    lake: Text | None = None
    org: Text | None = None
    store: Text | None = None
    engine: Annotated[Literal["on", "off"] | None, BeforeValidator(_lower)] = None
    progress: Annotated[Literal["on", "off"] | None, BeforeValidator(_lower)] = None


def _read_file() -> dict[str, Any]:
    """Parse the project file, or raise PfsparkError if it is too large or not valid TOML."""
    with Path(PROJECT_FILE).open("rb") as file:
        content = file.read(MAX_FILE_BYTES + 1)
    if len(content) > MAX_FILE_BYTES:
        raise PfsparkError(f"{PROJECT_FILE}: The file is larger than {MAX_FILE_BYTES // 2**10} KiB. Shorten it.")
    return parse_toml(content.decode("utf-8-sig").replace("\r\n", "\n"), PROJECT_FILE)


def apply_project_config() -> None:
    """Export the file's settings as environment variables, so that commands and their child processes see them.

    Variables that already have a value take precedence.

    Raises:
        PfsparkError: If the file cannot be read or is not valid TOML, or a setting is unknown or invalid.
    """
    overrides = {name: value for name in Configuration.model_fields if (value := os.environ.get(f"PFSPARK_{name.upper()}"))}
    try:
        settings = Configuration.read(_read_file() | overrides).model_dump(exclude_none=True)
    except UsageError as error:
        text = str(error)
        name = text.partition(":")[0]
        variable = f"PFSPARK_{name.upper()}"
        message = variable + text.removeprefix(name) if os.environ.get(variable) else f"{PROJECT_FILE}: {text}"
        raise PfsparkError(message) from None
    except UnicodeDecodeError as error:
        raise PfsparkError(f"{PROJECT_FILE}: Invalid TOML: {error}. Save the file as UTF-8.") from None
    except OSError as error:
        raise PfsparkError(f"{PROJECT_FILE}: Cannot read the file: {error.strerror}.") from None
    os.environ |= {f"PFSPARK_{name.upper()}": value for name, value in settings.items()}
