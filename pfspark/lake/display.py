"""Text and HTML representations of a lake, for shells and notebooks."""

from __future__ import annotations

from collections.abc import Sequence
from html import escape

from pfspark.config.escaping import terminal_safe
from pfspark.model.output_schemas import JsonRecord
from pfspark.query.peer_status import is_sync_unknown
from pfspark.query.status import describe, describe_peers

COLUMNS = ("organization", "at", "replicas", "equal", "missing", "lost", "edits waiting", "next")
HOST_COLUMNS = ("host", "peers")
CELL_STYLE = "padding: .2rem .7rem; text-align: left"


def as_text(where: str, round: int, records: Sequence[JsonRecord]) -> str:
    """Format a lake as a heading and one status line per organization."""
    summaries = [f"  {record['org']}: {describe(record)}" for record in records] or ["  no organization yet"]
    return "\n".join(map(terminal_safe, [f"Lake({where!r}) after round {round}", *summaries]))


def as_html(where: str, round: int, records: Sequence[JsonRecord]) -> str:
    """Format a lake as an HTML table with one row per organization."""
    has_hosts = any("host" in record for record in records)
    rows = [
        (
            record["org"],
            record["at"],
            record["replicas"],
            _sync_state(record),
            record["missing"],
            record["lost"],
            record["waiting"],
            record["due"] or "nothing due",
            *(record.get("host", ""), "; ".join(describe_peers(record))) * has_hosts,
        )
        for record in records
    ]
    head, *body = (
        "".join(f'<{tag} style="{CELL_STYLE}">{escape(terminal_safe(str(cell)))}</{tag}>' for cell in row)
        for tag, row in (("th", COLUMNS + HOST_COLUMNS * has_hosts), *(("td", row) for row in rows))
    )
    body_html = "".join(f"<tr>{row}</tr>" for row in body) or f'<tr><td style="{CELL_STYLE}">no organization yet</td></tr>'
    title = f"<b>{escape(terminal_safe(where))}</b> after round {round}"
    return f"<div>{title}<table><thead><tr>{head}</tr></thead><tbody>{body_html}</tbody></table></div>"


def _sync_state(record: JsonRecord) -> str:
    if not record["played"]:
        return "no rounds yet"
    return "unknown" if is_sync_unknown(record) else "yes" if record["equal"] else "no"
