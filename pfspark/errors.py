"""Exceptions raised by pfspark.

All commands use these exit codes:

- 0: success.
- 1: failure. A file, the lake or the environment is invalid, or a store refused an edit.
- 2: usage error. A command, option, value or name is invalid, or a file or lake does not exist.
- 3: invariant violation.
- 4: another writer holds the lake, or has taken it over.
- 130: interrupted (Ctrl-C). The lake needs no repair.
- 141: output pipe closed, for example by `head`.
"""

from __future__ import annotations

from typing import Any

JVM_EXITED_MESSAGE = (
    "The JVM was killed or ran out of memory. Check `pfspark log edits` and `pfspark log rounds` for committed "
    "work, then retry. To increase memory, set PFSPARK_MEMORY=4g."
)


class NameWarning(UserWarning):
    """A new folder, store or site has a name that is easy to confuse with another, or that had to be shortened."""


class PfsparkError(Exception):
    """Base class of pfspark errors. The exit code is 1 unless a subclass overrides it."""

    exit_code = 1


class RefusedError(PfsparkError):
    """The operation is not allowed in the current state of the store or lake."""


class NotArrivedError(PfsparkError):
    """Another site's table still lacks changes at the end of a wait. The `records` attribute has one for each table and site."""

    def __init__(self, message: str, records: list[dict[str, Any]]) -> None:
        super().__init__(message)
        self.records = records


class UsageError(PfsparkError):
    """A command or function argument is invalid (exit code 2)."""

    exit_code = 2


class ViolationError(PfsparkError):
    """A check found rows that violate an invariant (exit code 3)."""

    exit_code = 3


class OtherWriterError(PfsparkError):
    """Another writer holds the lake or has taken it over (exit code 4)."""

    exit_code = 4


class CnSetError(PfsparkError):
    """The text is not a valid CNSet. The message gives the column of the error."""


class ProfileError(PfsparkError):
    """A profile is invalid. The message names the file and option."""


class ScenarioError(PfsparkError):
    """A scenario or organization file is invalid. The message names the file and key."""


class LakeError(PfsparkError):
    """The lake, or the requested data in it, is unavailable or requires a newer pfspark."""


class NewerFormatError(LakeError):
    """The lake has a storage format that only a newer pfspark can read."""


class BeforeFirstRoundError(LakeError):
    """The requested time precedes all rounds of the lake."""


class NoLakeError(LakeError):
    """The location contains no lake, or its initialization did not finish."""


class NoPlaceError(NoLakeError):
    """The lake location does not exist (exit code 2)."""

    exit_code = 2


class DamageError(LakeError):
    """A table's files do not match its Delta log. The `table` and `file` attributes locate the damage."""

    def __init__(self, message: str, table: str, file: str) -> None:
        super().__init__(message)
        self.table, self.file = table, file


class SparkStartError(PfsparkError):
    """Spark cannot start because of Java, the Delta JARs or a conflicting session."""


class MailError(PfsparkError):
    """A file cannot be read as mail."""


class ImapError(PfsparkError):
    """An IMAP server cannot be reached or trusted, or refused the login."""


class ImapUnavailableError(ImapError):
    """An IMAP server is down, silent or throttling, or the connection was lost. A later attempt may succeed."""


class ImapRefusedError(ImapError):
    """An IMAP server refused a command. The `response` attribute has its reason."""

    def __init__(self, response: str) -> None:
        self.response = response.rstrip(".")
        super().__init__(f"The IMAP server refused a command: {self.response}. Check its log, and run the sync again.")


class EventLogError(PfsparkError):
    """An event log cannot be parsed. The message gives the line number."""
