"""Human-readable formatting of each kind of record, as a line or a table row. `screen` prints the result."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import timedelta

from pfspark.model.constants import HIERARCHY, PlanAction, ReplicaStatus
from pfspark.model.output_schemas import JsonRecord
from pfspark.model.units import counted, show_duration, show_span
from pfspark.query.state import peer_status

Part = str | tuple[str, str]
"""A string, or a string and its style."""
MESSAGE_NAMES = {
    "0x2": "hierarchy", "0x4": "content", "0x8": "backfill request", "0x10": "status", "0x20": "status request",
    "0x80000002": "hierarchy response", "0x80000004": "content response",
}  # fmt: skip
"""The display name of each message type (R65-R71)."""


MAX_LISTED_STORES = 8
"""The maximum number of stores listed in a line. `--json` lists all of them."""


def join_stores(stores: Iterable[str]) -> str:
    """Join store names or descriptions with commas, replacing the end of a long list with a count."""
    names = [*stores]
    if len(names) <= MAX_LISTED_STORES:
        return ", ".join(names)
    return f"{', '.join(names[: MAX_LISTED_STORES - 1])} and {len(names) - MAX_LISTED_STORES + 1:,} others"


def short_time(at: str) -> str:
    """Format a timestamp for display, omitting fractional and zero seconds."""
    return at.split(".")[0].replace("T", " ").removesuffix("Z").removesuffix(":00")


def _message(record: JsonRecord) -> Iterable[Part]:
    yield short_time(record["at"]), "dim"
    yield f"  {record['from']} → {join_stores(record['to']) or 'nobody'}  "
    yield f"{record['type']} {MESSAGE_NAMES[record['type']]}", "cyan"
    yield f"  {_folder_of(record)}"
    if record["carries"]:
        yield f"  carries {record['carries']}"
    if record["asks"]:
        yield f"  requests {record['asks']}"
    if record["bytes"]:
        yield f"  ({record['bytes']:,} bytes)", "dim"


def refused(record: JsonRecord) -> Iterable[Part]:
    """Format an edit refused by its store or a message refused by its recipient."""
    yield short_time(record["at"]), "dim"
    subject = " ".join(str(record[name]) for name in ("type", "item") if record.get(name))
    target = " in ".join(part for part in (subject, record.get("folder")) if part)
    step = f"step {record['step']}" if record.get("step") else record.get("edit") or ""
    details = ": ".join(part for part in (step, target) if part)
    yield f"  {record['store']} refused the {record['what']}{f' ({details})' if details else ''}: {record['reason']}", "yellow"


def _end(record: JsonRecord) -> Iterable[Part]:
    yield short_time(record["at"]), "dim"
    yield f"  end after {counted(record['rounds'], 'round')}: "
    yield ("converged", "green") if record["converged"] else ("not converged", "yellow")
    yield f", {record['missing']:,} missing"
    if record["violations"]:
        yield f", {counted(record['violations'], 'violation')}", "bold red"


def _status(record: JsonRecord) -> Iterable[Part]:
    yield short_time(record["at"]), "dim"
    location = f" at host {record['host']}" if "host" in record else ""
    yield f"  {record['org']}{location}: {counted(record['replicas'], 'replica')}, "
    if problems := record.get("sync_problems"):
        yield f"not in sync ({counted(len(problems), 'sync problem')})", "yellow"
    elif record["played"] and peer_status.is_sync_unknown(record):
        yield peer_status.SYNC_UNKNOWN, "yellow"
    elif record["played"]:
        yield ("in sync", "green") if record["equal"] else ("not in sync", "yellow")
    else:
        yield "no rounds yet", "yellow"
    if record["suspended"]:
        yield "; content replication is suspended", "yellow"
    yield f"; {counted(record['waiting'], 'edit')} waiting, {record['missing']:,} missing, {record['lost']:,} lost"
    yield f"; next round at {short_time(record['due'])}" if record["due"] else "; nothing due"
    if record["ahead"]:
        yield f"; clock is {record['ahead']} ahead of system time", "yellow"
    if record.get("kept"):
        yield f"; {counted(record['kept'], 'released replica')} kept until a readable host has a copy", "yellow"
    for peer in record.get("peers", ()):
        text, style = _peer_state(peer, is_in_sync=record["equal"])
        yield f"; {peer['host']}: {text}", style
    if any(peer["error"] for peer in record.get("peers", ())):
        yield "; run `pfspark host list` for the error", "yellow"


def _peer_state(record: JsonRecord, *, is_in_sync: bool = False) -> tuple[str, str]:
    style = "" if peer_status.is_current(record, is_in_sync=is_in_sync) else "yellow"
    return peer_status.describe(record, is_in_sync=is_in_sync), style


def _host(record: JsonRecord) -> Sequence[Part]:
    state = ("this lake", "dim") if record["local"] else _peer_state(record)
    rounds = (str(record[name] or "") for name in ("round", "round_read"))
    return record["host"], record["lake"], join_stores(record["stores"]), *rounds, state, (record["error"] or "", "yellow")


def _sync_status(record: JsonRecord) -> Sequence[Part]:
    from pfspark.query.syncs.sync_health import plain_name

    problems = " ".join(each["says"] for each in record["problems"])
    state = (problems, "yellow") if problems else ("watching" if record["watching"] else "last pass complete", "green")
    return (
        record["sync"],
        record["store"],
        record["folder"],
        plain_name(record["target"]),
        (f"{_table_facts(record)}{state[0]}", state[1]),
    )


def _table_facts(record: JsonRecord) -> str:
    """Return what precedes the state of a table's or a schema's sync."""
    from pfspark.query.syncs.table_status import describe_lag

    facts = [f"last pass {short_time(record['last_pass'])}"] if record.get("last_pass") else []
    facts += [
        counted(record[key], noun) for key, noun in (("rows", "row"), ("conflicts", "conflict")) if record.get(key) is not None
    ]
    facts += [f"lag {describe_lag(record)}"] if record.get("lag_s") is not None else []
    return f"{', '.join(facts)}; " if facts else ""


def _table_status(record: JsonRecord) -> Sequence[Part]:
    key, lag_s, problems = record["key"], record["lag_s"], record["problems"]
    rows, conflicts = ("" if record[name] is None else f"{record[name]:,}" for name in ("rows", "conflicts"))
    kinds = dict.fromkeys(each["problem"] for each in problems)
    return (
        record["table"], "" if key is None else ", ".join(key) or ("none", "dim"), rows,
        "" if lag_s is None else (show_span(timedelta(seconds=lag_s)), "yellow") if lag_s else "none", conflicts,
        short_time(record["verified_at"]) if record["verified_at"] else ("never", "dim"), (", ".join(kinds), "yellow"),
    )  # fmt: skip


def _table_arrival(record: JsonRecord) -> Sequence[Part]:
    lag = "unknown" if record["lag_s"] is None else show_span(timedelta(seconds=record["lag_s"]))
    conflicts = "" if record["conflicts"] is None else f"{record['conflicts']:,}"
    return record["table"], record["site"], "none" if record["arrived"] else (lag, "yellow"), conflicts


def _held_deletion(record: JsonRecord) -> Sequence[Part]:
    place = "at this site" if record["direction"] == "pull" else "elsewhere"
    return record["folder"], record["name"], "" if "subject" in record else place, short_time(record["since"])


def _drain(record: JsonRecord) -> Iterable[Part]:
    yield record["store"], "bold"
    if "host" in record:
        yield f" at host {record['host']}"
    lost = _changes(record["lost_now"])
    if record["waiting"] is None:
        yield from _unread_drain(record)
        return
    if record["waiting"]:
        lost.append(f"{counted(record['waiting'], 'pending edit')}")
    if not record["replicas"] and not record["coming"] and not lost:
        yield " has no replicas and can be shut down", "green"
        return
    yield f" has {counted(record['replicas'], 'replica')}"
    if "host" in record:
        yield "; removal is not simulated across hosts", "dim"
    elif record["replicas"] and record["empty"]:
        yield f"; if removal starts now, it finishes at {short_time(record['empty'])}"
    elif record["replicas"]:
        yield f"; {len(record['released'])} would be removed by {short_time(record['until'])}", "yellow"
    if record["needs_another"]:
        yield f"; first add another replica of {', '.join(record['needs_another'])}", "yellow"
    if record["coming"]:
        yield f"; it has pending replicas of {', '.join(record['coming'])}", "yellow"
    if lost and record.get("unread"):
        yield f"; shutting it down now could lose {', '.join(lost)}; could not read {_hosts(record['unread'])}", "red"
        yield from _reported_copies(record)
    elif lost:
        yield f"; shutting it down now would lose {', '.join(lost)}, except for changes already in flight", "red"
    else:
        yield "; shutting it down now would lose nothing", "green"


def _unread_drain(record: JsonRecord) -> Iterable[Part]:
    yield f" is on {counted(record['replicas'], 'replica list')}"
    yield f"; could not read {_hosts(record['unread'])}, so what a shutdown would lose is unknown", "yellow"
    if record["needs_another"]:
        yield f"; first add another replica of {', '.join(record['needs_another'])}", "yellow"
    if record["lost_now"]:
        yield f"; it last reported {', '.join(_changes(record['lost_now']))}, which no readable host has", "red"
    yield from _reported_copies(record)


def _reported_copies(record: JsonRecord) -> Iterable[Part]:
    if record["reported"]:
        yield f"; other stores there last reported having {', '.join(_changes(record['reported']))}", "yellow"


def _changes(by_folder: Iterable[JsonRecord]) -> list[str]:
    return [f"{each['numbers']} of {each['folder']}" for each in by_folder]


def _hosts(names: Sequence[str]) -> str:
    return f"{'host' if len(names) == 1 else 'hosts'} {join_stores(names)}"


LINE_FORMATTERS: Mapping[str, Callable[[JsonRecord], Iterable[Part]]] = {
    "message": _message, "refused": refused, "end": _end, "status": _status, "drain": _drain,
}  # fmt: skip
"""The formatter for each kind of record that is displayed as a single line."""


def _folder_of(record: JsonRecord) -> str:
    """Return a folder's path, followed by its ID if the path is ambiguous."""
    return f"{record['folder']} ({record['id']})" if "id" in record else str(record["folder"])


def _state(record: JsonRecord) -> Sequence[Part]:
    incarnation = f" (incarnation {record['life']})" if record["life"] > 1 else ""
    return (
        record["store"], _folder_of(record), record["applied"], _unsent(record), (record["missing"], "yellow"),
        (record["lost"], "red"), record["standing"] + incarnation,
    )  # fmt: skip


def _unsent(record: JsonRecord) -> str:
    """Return the store's own change numbers that it has not sent yet."""
    from pfspark import cntext

    label = cntext.label(record["store"], record["life"])
    own = {label: cntext.parse(record["applied"]).get(label, ())}
    return cntext.show(cntext.subtract(own, cntext.parse(record["sent"])))


def _item(record: JsonRecord) -> Sequence[Part]:
    conflict = f"conflict with {', '.join(record['losers'])}" if record["conflict"] else ""
    remark = "deleted" if record["deleted"] else conflict
    return record["store"], _folder_of(record), record["item"], record["name"] or "", record["version"], remark


def _mail(record: JsonRecord) -> Sequence[Part]:
    sent = short_time(record["sent_at"]) if record["sent_at"] else ""
    sender = record["sender"] or record["sender_name"] or ""
    return sent, sender, record["subject"] or "", record["folder"], record["item"], str(len(record["attachments"]) or "")


def _folder(record: JsonRecord) -> Sequence[Part]:
    replicas = (name if status == "active" else f"{name} ({status})" for name, status in record["replicas"].items())
    parts = filter(None, (join_stores(replicas), _format_pairs(record.get("properties", {}))))
    return record["store"], record["path"], record["id"], "; ".join(parts)


def _format_pairs(pairs: Mapping[str, str]) -> str:
    return ", ".join(f"{name} {value}" for name, value in pairs.items())


def _plan(record: JsonRecord) -> Sequence[Part]:
    sign, style = _SIGNS[record["what"]]
    before, after = record["before"], record["after"]
    match record["what"]:
        case PlanAction.CHANGE:
            changes = ((name, before.get(name, "default"), after.get(name, "default")) for name in {**before, **after})
            details = "; ".join(filter(None, (", ".join(f"{name} {old} → {new}" for name, old, new in changes), record["says"])))
        case PlanAction.STAYS:
            has_kept_settings = record["of"] in ("replica", "schema", "table")
            details = ": ".join(filter(None, (_format_pairs(before) if has_kept_settings else "", record["says"])))
        case _:
            details = "; ".join(filter(None, (_format_pairs(after or before), record["says"])))
    return (sign, style), record["of"], (record["name"], style), details


def _edit(record: JsonRecord) -> Sequence[Part]:
    style = {"waiting": "yellow", "refused": "red"}.get(record["outcome"], "")
    subject = " ".join(filter(None, (record["item"], record["name"])))
    outcome = ": ".join(filter(None, (record["outcome"], record["reason"] or record["number"])))
    return short_time(record["at"] or ""), record["store"], record["action"], record["folder"] or "", subject, (outcome, style)


def _scenario(record: JsonRecord) -> Sequence[Part]:
    return (record["name"], "bold"), record["profile"], record["lasts"], record["says"].partition(". ")[0].removesuffix(".")


def _option(record: JsonRecord) -> Sequence[Part]:
    value = (record["value"], "bold" if record["differs"] else "")
    return record["option"], value, f"{record['profile']} in the profile" if record["differs"] else "", (record["says"], "dim")


def _link(record: JsonRecord) -> Sequence[Part]:
    delay = show_duration(timedelta(seconds=record["delay_s"]))
    return f"{record['from_site']} → {record['to_site']}", str(record["cost"]), delay


def _gap(record: JsonRecord) -> Sequence[Part]:
    low, high = record["cn_min"], record["cn_max"]
    numbers = f"{record['origin']}:{low}" + (f"-{high}" if high > low else "")
    source = record["of"] or "unknown store"  # After a restore, maintenance may have removed the request's source.
    requested = f"{source} at {short_time(record['asked'])}" if record["asked"] else "not yet"
    return (
        record["store"],
        _folder_of(record),
        (numbers, "yellow"),
        short_time(record["heard"]),
        requested,
        short_time(record["due"] or ""),
    )


def _referral(record: JsonRecord) -> Sequence[Part]:
    labels = [f"{store} ({cost})" for store, cost in zip(record["stores"], record["costs"], strict=True)]
    first, others = join_stores(labels[: record["cheapest"]]), join_stores(labels[record["cheapest"] :])
    return record["store"], record["folder"], first or ("nobody", "yellow"), others


def is_settled(record: JsonRecord) -> bool:
    """Return whether a replica is active and has exactly the same changes as its peers, whatever they have reported."""
    return record["lacks"] is not None and not needs_attention(record)


def needs_attention(record: JsonRecord) -> bool:
    """Return whether a replica is inactive or known to differ from a peer. For a peer that was not read, its report counts."""
    behind = any(each["believed"] if each["truth"] is None else each["truth"] for each in record["peers"].values())
    return record["standing"] != ReplicaStatus.ACTIVE or bool(record["missing"] or record["lost"] or record["lacks"] or behind)


def _replica(record: JsonRecord) -> Sequence[Part]:
    behind = (
        f"{peer} {'unknown' if each['truth'] is None else each['truth']}"
        + (f" (reported {each['believed']})" if each["believed"] != each["truth"] else "")
        for peer, each in record["peers"].items() if each["truth"] != 0 or each["believed"]
    )  # fmt: skip
    missing = (f"{record['missing']:,}", "yellow" if record["missing"] else "")
    return (
        record["store"],
        "hierarchy" if record["folder"] == HIERARCHY else _folder_of(record),
        record["standing"],
        f"{record['holds']:,}",
        missing,
        short_time(record["since"] or ""),
        "unknown" if record["lacks"] is None else f"{record['lacks']:,}",
        join_stores(behind),
    )


def _check(record: JsonRecord) -> Sequence[Part]:
    if record["rows"] is None:
        return record["id"], record["says"], ("not checked", "bold red")
    return record["id"], record["says"], (f"{record['rows']:,}", "bold red" if record["rows"] else "green")


def _difference(record: JsonRecord) -> Sequence[Part]:
    here, there = (f"{record[f'{side}name'] or ''} {(record[f'{side}hash'] or '')[:12]}".strip() for side in ("", "peer_"))
    return record["host"], record["folder"], record["number"], here, there, record["says"]


def _remedy(record: JsonRecord) -> Sequence[Part]:
    return (record["what"], "bold"), record["target"], record["says"], record["command"]


def _loss(record: JsonRecord) -> Sequence[Part]:
    return record["store"], record["folder"], (record["numbers"], "red"), str(record["changes"])


def _why(record: JsonRecord) -> Sequence[Part]:
    style = "green" if record["here"] else "yellow"
    rules = ", ".join(dict.fromkeys(each["rule"] for each in record["because"]))
    return (
        record["store"],
        _folder_of(record),
        record["item"],
        (record["cause"], style),
        short_time(record["since"] or ""),
        record["says"],
        rules,
    )


def _cause(record: JsonRecord) -> Sequence[Part]:
    numbers, replicas = f"{record['numbers']:,}", f"{record['replicas']:,}"
    return (record["cause"], "yellow"), numbers, replicas, short_time(record["since"] or ""), _folder_of(record), record["says"]


def _diff(record: JsonRecord) -> Sequence[Part]:
    before, after = (record["before"] or "", "red"), (record["after"] or "", "green")
    return record["store"], _folder_of(record), " ".join(filter(None, (record["what"], record["name"]))), before, after


def _store(record: JsonRecord) -> Sequence[Part]:
    from pfspark.lake.configuration.planning import format_store

    marks = [flag for flag in ("preferred", "retired") if record[flag]] + [f"host {record['host']}"] * bool(record["host"])
    settings = format_store(record)
    overrides = (f"{name} {settings[name]}" for name in ("interval", "size_limit", "schedule") if name in settings)
    return record["store"], record["site"], record["version"], ", ".join(overrides), ", ".join(marks)


def _round(record: JsonRecord) -> Sequence[Part]:
    round_times = ", ".join(f"{org} {short_time(now)}" for org, now in record["turns"].items())
    rows = ", ".join(f"{count} {name}" for name, count in record["counts"].items())
    return str(record["round"]), record["what"], round_times, short_time(record["ended"]), rows


_SIGNS = {
    PlanAction.ADD: ("+", "green"),
    PlanAction.CHANGE: ("~", "yellow"),
    PlanAction.REMOVE: ("-", "red"),
    PlanAction.STAYS: ("·", "dim"),
    PlanAction.SAME: ("=", "dim"),
}
"""The symbol and style of each kind of plan entry."""

WHATIF_METRICS: Sequence[tuple[str, Callable[[JsonRecord], str]]] = (
    ("in sync at", lambda record: short_time(record["equal"]) if record["equal"] else "not reached"),
    ("missing at end", lambda record: f"{record['missing']:,}"),
    ("peak missing", lambda record: f"{record['most']:,} at {short_time(record['most_at'])}" if record["most"] else "0"),
    ("permanently lost", lambda record: f"at {counted(len(record['lost']), 'replica')}" if record["lost"] else "nothing"),
    ("messages", lambda record: f"{record['messages']:,} (deliveries: {record['letters']:,})"),
    ("bytes", lambda record: f"{record['bytes']:,}"),
    ("refused edits", lambda record: ", ".join(f"{count} {reason}" for reason, count in record["refused"].items()) or "none"),
    (
        "replicas removed",
        lambda record: ", ".join(f"{each['folder']} at {each['store']}" for each in record["released"]) or "none",
    ),
    ("rounds", lambda record: f"{record['rounds']:,}"),
)
"""The label and formatter of each metric shown for a what-if variant."""

TABLE_LAYOUTS: Mapping[str, tuple[str, Sequence[str], Callable[[JsonRecord], Sequence[Part]]]] = {
    "state": ("state", ("store", "folder", "applied", "unsent", "missing", "lost", "status"), _state),
    "item": ("items", ("store", "folder", "item", "name", "version", ""), _item),
    "mail": ("mail", ("sent", "from", "subject", "folder", "item", "attachments"), _mail),
    "folder": ("folders", ("seen by", "folder", "id", "replicas"), _folder),
    "scenario": ("built-in scenarios", ("name", "profile", "duration", "description"), _scenario),
    "edit": ("edits", ("time", "store", "action", "folder", "item", "outcome"), _edit),
    "plan": ("plan", ("", "", "", ""), _plan),
    "option": ("options", ("option", "value", "", ""), _option),
    "link": ("links", ("from → to", "cost", "delay"), _link),
    "replica": (
        "replicas",
        ("store", "folder", "status", "holds", "known gaps", "since", "not received", "peers behind"),
        _replica,
    ),
    "check": ("invariants", ("id", "invariant", "violations"), _check),
    "remedy": ("repair plan", ("action", "target", "reason", "manual command"), _remedy),
    "difference": ("differences from peers", ("host", "folder", "number", "here", "there", "cause"), _difference),
    "loss": ("changes held by no other store", ("store", "folder", "numbers", "changes"), _loss),
    "gap": ("gaps", ("store", "folder", "missing", "since", "requested", "next request"), _gap),
    "why": ("why", ("store", "folder", "item", "cause", "since", "explanation", "rules"), _why),
    "cause": ("causes", ("cause", "numbers", "replicas", "oldest", "folder", "explanation"), _cause),
    "diff": ("differences", ("store", "folder", "", "before", "after"), _diff),
    "referral": ("referrals", ("client at", "folder", "first (cost)", "fallback"), _referral),
    "store": ("stores", ("store", "site", "version", "overrides", ""), _store),
    "host": ("hosts", ("host", "lake", "stores", "round", "read", "state", "error"), _host),
    "sync_status": ("syncs", ("id", "store", "folder", "target", "state"), _sync_status),
    "table_status": ("", ("table", "key", "rows", "lag", "conflicts", "verified", "problem"), _table_status),
    "table_arrival": ("", ("table", "site", "lag", "conflicts"), _table_arrival),
    "held_deletion": ("held deletions", ("folder", "name", "deleted", "held since"), _held_deletion),
    "round": ("rounds", ("round", "kind", "round time", "committed at", "rows"), _round),
}
"""The title, columns and row formatter for each kind of record that is displayed as a table."""
