"""Keep the sync away from tables with row filters or column masks.

A filtered row would look like a deletion and a masked value like an edit, and the sync would carry both to the other sites.
"""

from __future__ import annotations

import re
from weakref import WeakSet

from pyspark.errors import ParseException
from pyspark.sql import SparkSession

from pfspark.errors import RefusedError
from pfspark.spark.runtime.quiet_logging import suppress_error_logs
from pfspark.storage.failures import SPARK_ERRORS, error_text, is_process_failure, is_temporary, short_cause
from pfspark.storage.session_checks import is_databricks
from pfspark.sync.table.delta.names import TableName
from pfspark.sync.table.delta.policy_conditions import Truth
from pfspark.sync.table.delta.policy_facts import PolicyFacts
from pfspark.sync.table.remedies import UnresolvedError

_POLICY_CONDITION = re.compile(
    r"\[[\w.]*(?:ROW_LEVEL_SECURITY|ROW_FILTER|COLUMN_MASK|ROW_COLUMN_(?:ACCESS|SECURITY)|(?<![^\[._])(?:FGAC|ABAC)_)[\w.]*\]"
)
"""Databricks also calls them fine-grained (FGAC) or attribute-based (ABAC) access control."""
_WITHOUT_POLICIES: WeakSet[SparkSession] = WeakSet()
"""The sessions whose Spark does not know the statement that lists policies, or has no Unity Catalog."""
_NO_UNITY_CATALOG = "[UC_NOT_ENABLED]"
_LEGACY_CATALOG = "`hive_metastore`."
"""Starts the SQL name of a table outside Unity Catalog, which can have no policy."""
_OF_PRIVILEGES = ("GRANT", "DENY")
"""The types of the policies that neither filter nor mask."""


def policy_refusal(subject: str, message: str) -> RefusedError | None:
    """Return the error to raise if Spark's `message` says that a row filter or a column mask forbids a statement."""
    if not _POLICY_CONDITION.search(message):
        return None
    return RefusedError(
        f"{subject}, because a row filter or a column mask forbids reading its history. Replicate a table that has neither, and "
        "give its readers a view that filters or masks it. If it is a policy, you can instead exempt the user who runs pfspark."
    )


def require_no_policies(spark: SparkSession, name: TableName, *, is_exempt: bool = False) -> None:
    """Raise RefusedError if a Unity Catalog policy may filter or mask the table.

    A declaration that the session's user is exempt covers all policies that are not known to apply to that user. A table without
    policies takes one statement.
    """
    if name.path is not None or name.sql.startswith(_LEGACY_CATALOG) or spark in _WITHOUT_POLICIES or not is_databricks(spark):
        return
    try:
        with suppress_error_logs():
            listed = spark.sql(f"SHOW EFFECTIVE POLICIES ON TABLE {name.sql}").collect()
    except SPARK_ERRORS as error:
        if is_process_failure(error) or (is_exempt and is_temporary(error)):
            raise
        if isinstance(error, ParseException) or _NO_UNITY_CATALOG in error_text(error):
            _WITHOUT_POLICIES.add(spark)
            return
        if is_exempt:
            return
        raise UnresolvedError(
            f"Table {name.shown} may have policies that filter or mask it, and these cannot be listed: {short_cause(error)}. "
            "Filtered rows would replicate as deletions. Nothing was changed. Grant READ METADATA on the table to the user who "
            "runs pfspark, or add --policy-exempt if no policy applies to that user.",
            lambda commands: f"When the cause is removed, {commands.retry()}",
        ) from error
    # The list has all policies of the table's schema, catalog and metastore, whichever tags and users they select.
    facts, filtering = PolicyFacts(spark, name), (each for each in listed if str(each[1]).upper() not in _OF_PRIVILEGES)
    found = [(str(policy), facts.applies(str(policy), others[:3])) for policy, _, *others in filtering]
    if applying := sorted(policy for policy, truth in found if truth is Truth.TRUE):
        raise RefusedError(
            f"Table {name.shown} has the policies {', '.join(applying)}. They apply to the user who runs pfspark, so filtered "
            f"rows and masked values would replicate as edits, also with --policy-exempt. Nothing was changed. Exempt that "
            "user with an EXCEPT clause, and add that option. The lake and the copies then hold the clear values."
        )
    if not is_exempt:
        refuse_policies(name, [policy for policy, truth in found if truth is Truth.UNKNOWN])


def refuse_policies(name: TableName, policies: list[str]) -> None:
    """Raise RefusedError if there are any `policies`, which may apply to the table for this user or for others."""
    if policies:
        raise UnresolvedError(
            f"Table {name.shown} has the policies {', '.join(sorted(policies))}, which may filter or mask it. The lake and the "
            "copies would hold the clear values for all their readers. If a policy applies to the user who runs pfspark, "
            "filtered rows and masked values would replicate as edits. Nothing was changed. If they are for other tables, grant "
            "that user READ METADATA where they are defined. Otherwise exempt that user from them, and add --policy-exempt.",
            lambda commands: f"To declare that exemption, {commands.retry('--policy-exempt')}",
        )
