"""`pfspark post`, `modify`, `delete`, `undelete`, `resolve` and `import`: edit items at a store."""

from __future__ import annotations

import sys
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Annotated, Any, BinaryIO

import typer

from pfspark.cli import options
from pfspark.cli.commands.folders import PANEL
from pfspark.cli.output import progress, screen
from pfspark.errors import UsageError
from pfspark.model.bodies import within_limit
from pfspark.model.constants import MAX_BODY_BYTES
from pfspark.model.units import counted, show_span

if TYPE_CHECKING:
    from pfspark.lake import Lake

commands = typer.Typer()

Text = Annotated[str | None, typer.Option(help="Item body as text.")]
File = Annotated[str | None, typer.Option(help="Read the body from this file, or - for standard input.")]
BACKDATE_THRESHOLD = timedelta(days=1)
"""How far an edit may predate the last round without a warning. Equal to the one-day limit on future times."""
Item = Annotated[str, typer.Argument(help="Item name or ID, such as PFS1:7.")]
Base = Annotated[
    str | None,
    typer.Option(help="The version that you saw, or @EDIT_ID. Later versions are then not replaced unseen.", metavar="VERSION"),
]


@commands.command(rich_help_panel=PANEL)
def post(
    store: options.Store, folder: options.Folder,
    name: Annotated[str | None, typer.Option(help="Name of the item.")] = None,
    text: Text = None, file: File = None, lake: options.LakeName = None, org: options.Org = None, now: options.Now = None,
    json: options.Json = False,
) -> None:  # fmt: skip
    """Post an item from --text, --file or standard input."""
    body, at = _read_body(text, file), options.parse_now(now)
    with options.open_lake(lake) as opened:
        _warn_if_backdated(opened, at, store, org)
        edit = opened.post(store, folder, body, name, org=org, at=at)
    screen.print_edit_id(edit, json=json)


@commands.command(rich_help_panel=PANEL)
def modify(
    item: Item, store: options.Store, folder: options.Folder, text: Text = None, file: File = None, base: Base = None,
    lake: options.LakeName = None, org: options.Org = None, now: options.Now = None,
    json: options.Json = False,
) -> None:  # fmt: skip
    """Replace the body of an item."""
    body, at = _read_body(text, file), options.parse_now(now)
    with options.open_lake(lake) as opened:
        _warn_if_backdated(opened, at, store, org)
        edit = opened.modify(store, folder, item, body, org=org, at=at, base=base)
    screen.print_edit_id(edit, json=json)


@commands.command(rich_help_panel=PANEL)
def delete(
    item: Item, store: options.Store, folder: options.Folder, base: Base = None, lake: options.LakeName = None,
    org: options.Org = None, now: options.Now = None, json: options.Json = False,
) -> None:  # fmt: skip
    """Delete an item."""
    at = options.parse_now(now)
    with options.open_lake(lake) as opened:
        _warn_if_backdated(opened, at, store, org)
        edit = opened.delete(store, folder, item, org=org, at=at, base=base)
    screen.print_edit_id(edit, json=json)


@commands.command(rich_help_panel=PANEL)
def undelete(
    store: options.Store, folder: options.Folder,
    item: Annotated[str | None, typer.Argument(help="Name or ID of a deleted item.")] = None,
    recursive: Annotated[bool, typer.Option("--recursive", help="Include the subfolders.")] = False,
    since: Annotated[
        str | None, typer.Option(help="Select the deletions that the store applied after this point.", metavar="ROUND|TIME")
    ] = None,
    batch: Annotated[str | None, typer.Option(help="Select the deletions of one batch or sync.", metavar="ID")] = None,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="List the items without undeleting them.")] = False,
    lake: options.LakeName = None, org: options.Org = None, now: options.Now = None, json: options.Json = False,
) -> None:  # fmt: skip
    """Bring back deleted items with their IDs, names, bodies and properties.

    Specify an item, --since or --batch. Exits with code 1 if any item cannot be restored.
    """

    def report(record: dict[str, Any]) -> None:
        described = " ".join(filter(None, (record["folder"], record["item"], record["name"])))
        if json:
            screen.print_json(record)
        elif record["problem"]:
            screen.note(f"Not undeleted: {described} ({record['problem']})")
        elif dry_run:
            screen.print_line(described)

    point, at = options.round_or_time(since), options.parse_now(now)
    with options.open_lake(lake, "undeleting") as opened:
        counts = opened.undelete(
            store, folder, item, point, batch, recursive=recursive, dry_run=dry_run, org=org, at=at, per_item=report
        )
    if json:
        screen.print_json({"kind": "undelete", **counts})
    else:
        failed = f" Cannot restore {counted(counts['unkept'], 'item')} (listed above)." if counts["unkept"] else ""
        screen.print_line(f"{'Would undelete' if dry_run else 'Undeleted'} {counted(counts['undeleted'], 'item')}.{failed}")
    if counts["unkept"]:
        raise typer.Exit(1)


@commands.command(rich_help_panel=PANEL)
def resolve(
    item: Item, store: options.Store, folder: options.Folder,
    keep: Annotated[str, typer.Option(help="Version to keep, such as PFS2:4, or `all` to keep each as a separate item.")],
    lake: options.LakeName = None, org: options.Org = None, now: options.Now = None, json: options.Json = False,
) -> None:  # fmt: skip
    """Resolve a conflict by keeping one version or all versions.

    Use `pfspark items` to find conflicts.
    """
    at = options.parse_now(now)
    with options.open_lake(lake) as opened:
        edits = opened.resolve(store, folder, item, keep, org=org, at=at)
    for edit in edits:
        screen.print_edit_id(edit, json=json)


@commands.command("import", rich_help_panel=PANEL)
def import_mail(
    paths: Annotated[list[str], typer.Argument(help="Mail files (mbox, eml, emlx, msg, pst) or directories.", metavar="PATH…")],
    store: options.Store, folder: options.Folder, lake: options.LakeName = None, org: options.Org = None,
    now: options.Now = None, json: options.Json = False,
    include_deleted: Annotated[bool, typer.Option("--include-deleted", help="Also import emails flagged as deleted.")] = False,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Show the changes and counts without importing.")] = False,
    kind: Annotated[str, typer.Option("--as", help="Import `mail`, or the `files` of one directory as documents.")] = "mail",
    delete: Annotated[bool, typer.Option("--delete", help="With `--as files`, delete the items of missing files.")] = False,
    max_delete: Annotated[
        int | None, typer.Option(help="Refuse more deletions than this, if they outnumber the files.", metavar="N", min=0)
    ] = None,
    overwrite: Annotated[bool, typer.Option("--overwrite", help="With `--as files`, also replace the edits of others.")] = False,
    no_wait: Annotated[bool, typer.Option("--no-wait", help="Import although this host is behind its peers.")] = False,
) -> None:  # fmt: skip
    """Import email or documents into a folder, recreating any subfolders.

    Skips previously imported emails and unchanged documents. Exits with code 1 if any file or email cannot be imported.
    """
    from pfspark.mail.discovery import discover

    at = options.parse_now(now)
    if kind not in ("mail", "files"):
        raise UsageError(f"Invalid --as {kind!r}. Use mail or files.")
    if kind == "files":
        if include_deleted:
            raise UsageError("--include-deleted applies only to mail. Omit it with --as files.")
        if paths[1:]:
            raise UsageError(f"--as files takes one directory, but got {len(paths)} paths. Specify the directory that has them.")
        choices = {"delete": delete, "max_delete": max_delete, "overwrite": overwrite, "wait": not no_wait}
        _import_files(paths[0], store, folder, lake, org, at, dry_run=dry_run, json=json, **choices)
        return
    if delete or overwrite or max_delete is not None:
        raise UsageError("--delete, --max-delete and --overwrite apply only to documents. Add --as files, or omit them.")
    found = discover(paths)  # also rejects invalid input before the lake is opened
    size = sum({source.path: source.size for source in found.sources}.values())  # a PST file has a source for each folder
    folders: dict[str, dict[str, int]] = {}
    with options.open_lake(lake, "importing", input_bytes=size) as opened:
        _warn_if_backdated(opened, at, store, org)
        counts = opened.import_mail(
            paths, store, folder, progress.update, org=org, at=at, left_out=_report_skipped, include_deleted=include_deleted,
            dry_run=dry_run, per_folder=folders.__setitem__, wait=not no_wait,
        )  # fmt: skip
    if dry_run:
        _show_folders(folders, json=json)
    if json:
        screen.print_json({"kind": "import", **counts})
    else:
        screen.print_line(_import_summary(counts, list(folders), len(found.ignored), dry_run=dry_run))
    if counts["unkept"]:
        raise typer.Exit(1)


def _import_files(
    directory: str, store: str, folder: str, lake: str | None, org: str | None, at: datetime | None, *,
    dry_run: bool, json: bool, **choices: Any,
) -> None:  # fmt: skip
    """Import documents. The `choices` are further arguments of `Lake.import_files`."""

    def report(path: str, status: str) -> None:
        if dry_run and json:
            screen.print_json({"kind": "import_file", "path": path, "status": status})
        elif dry_run:
            screen.print_line(f"{status:<8}  {path}")
        elif status == "missing":
            screen.note(f"Missing: {path}")
        elif status == "outdated":
            screen.note(f"Outdated: {path} ({store} has a later version, or has deleted it. To undo that, add --overwrite)")

    with options.open_lake(lake, "importing", input_bytes=_tree_bytes(directory)) as opened:
        _warn_if_backdated(opened, at, store, org)
        counts = opened.import_files(
            directory, store, folder, org=org, at=at, dry_run=dry_run, left_out=_report_skipped, per_file=report, **choices
        )
    if json:
        screen.print_json({"kind": "import", **counts})
    else:
        screen.print_line(_files_summary(counts, folder, dry_run=dry_run))
    if counts["unkept"]:
        raise typer.Exit(1)


def _tree_bytes(directory: str) -> int:
    """Estimate the size of a tree. Raise UsageError if it cannot be read."""
    from pfspark.documents.walking import Tree
    from pfspark.storage import backlog

    return backlog.input_bytes(file.size for file in Tree(directory).files())


def _files_summary(counts: dict[str, int], folder: str, *, dry_run: bool) -> str:
    imported, skipped, deleted = ("Would import", "Would skip", "Would delete") if dry_run else ("Imported", "Skipped", "Deleted")
    sentences = [f"{imported} {counts['posted']:,} new and {counted(counts['modified'], 'changed file')} into {folder}."]
    if counts["known"]:
        sentences.append(f"{skipped} {counted(counts['known'], 'unchanged file')}.")
    if counts["deleted"]:
        sentences.append(f"{deleted} {counted(counts['deleted'], 'item')} whose file is missing.")
    elif counts["missing"]:
        sentences.append(f"Found {counted(counts['missing'], 'item')} whose file is missing (use --delete to delete such items).")
    if counts["unkept"]:
        sentences.append(f"Could not import {counted(counts['unkept'], 'file')} (listed above).")
    return " ".join(sentences)


def _report_skipped(file: str, reason: str) -> None:
    screen.note(f"{'Warning' if reason.startswith('incomplete') else 'Not imported'}: {file} ({reason})")


def _show_folders(folders: dict[str, dict[str, int]], *, json: bool) -> None:
    if json:
        for path, counts in folders.items():
            screen.print_json({"kind": "import_folder", "folder": path, **counts})
    else:
        keys = ("posted", "known", "deleted", "unkept")
        rows = [[path, *(f"{counts.get(key, 0):,}" for key in keys)] for path, counts in folders.items()]
        screen.print_table(["folder", "new", "already imported", "deleted", "unreadable"], rows)


def _import_summary(counts: dict[str, int], folders: list[str], ignored: int, *, dry_run: bool) -> str:
    imported, skipped = ("Would import", "Would skip") if dry_run else ("Imported", "Skipped")
    subfolders = f" and {counted(len(folders) - 1, 'subfolder')}" if folders[1:] else ""
    sentences = [f"{imported} {counted(counts['posted'], 'email')} into {folders[0]}{subfolders}."]
    if duplicates := counts["known"]:
        sentences.append(f"{skipped} {counted(duplicates, 'email')} already imported.")
    if deleted := counts.get("deleted"):
        sentences.append(f"{skipped} {counted(deleted, 'email')} flagged as deleted (use --include-deleted to keep such mail).")
    if placeholders := counts.get("placeholders"):
        sentences.append(f"{skipped} {counted(placeholders, 'placeholder message')} of an IMAP server.")
    if ignored:
        sentences.append(f"{skipped} {counted(ignored, 'index or temporary file')}.")
    if incomplete := counts.get("incomplete"):
        sentences.append(f"Could read only part of {counted(incomplete, 'email')} (listed above).")
    if unreadable := counts["unkept"]:
        sentences.append(
            f"Could not read {unreadable:,} {'file or email' if unreadable == 1 else 'files or emails'} (listed above)."
        )
    return " ".join(sentences)


def _warn_if_backdated(lake: Lake, at: datetime | None, store: str, org: str | None) -> None:
    """Warn if an edit is dated long before the last round. The year may be mistyped, but backdating is allowed."""
    from pfspark.lake.rounds import time_before_last_round

    if at is not None and (age := time_before_last_round(lake._context, at, store, org=org)) > BACKDATE_THRESHOLD:
        screen.note(
            f"This edit is dated {show_span(age)} before the last round. Its age counts from that date, and later changes"
            " take precedence."
        )


def _read_body(text: str | None, file: str | None) -> bytes:
    """Return the body from `text` or `file`, or from standard input if neither is set and it is not a terminal."""
    if text is not None and file is not None:
        raise UsageError("Cannot combine --text with --file. Use only one.")
    if text is not None:
        return text.encode(errors="surrogateescape")
    if file is None and sys.stdin.isatty():
        raise UsageError("No body specified. Use --text TEXT, --file FILE or standard input.")
    if file is None or file == "-":
        return _read_up_to_limit(sys.stdin.buffer)
    try:
        with open(file, "rb") as opened:
            return _read_up_to_limit(opened)
    except OSError as error:
        raise UsageError(f"Cannot read {file!r}: {error.strerror}. Check the path and permissions.") from None


def _read_up_to_limit(source: BinaryIO) -> bytes:
    """Read a body, or raise UsageError as soon as it exceeds the limit. The source may be endless."""
    return within_limit(source.read(MAX_BODY_BYTES + 1))
