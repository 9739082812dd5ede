"""One pass of a sync. Every step can be interrupted, because whatever the mapping lacks is matched by content."""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Sequence
from contextlib import nullcontext

from pfspark.errors import UsageError
from pfspark.lake.context import LakeContext
from pfspark.lake.edits import start_batch
from pfspark.lake.importing.mail_history import stable_names
from pfspark.lake.submission.bulk import writable_org
from pfspark.sync.deletions import Deletions
from pfspark.sync.exclusion import exclusive
from pfspark.sync.folders import FolderTree
from pfspark.sync.imap import plan as imap_plan
from pfspark.sync.imap.connection import connect
from pfspark.sync.imap.contents import read_copies
from pfspark.sync.imap.endpoint import Endpoint, Secret, tls_context
from pfspark.sync.imap.mailboxes import listing_of, survey
from pfspark.sync.imap.pull import Pull
from pfspark.sync.imap.push import push
from pfspark.sync.mapping import MappingTable
from pfspark.sync.pairing import Pairing
from pfspark.sync.session import COUNTS, Options, Session


def synchronize(
    context: LakeContext, endpoint: Endpoint, org: str | None, store: str, folder: str, options: Options, *,
    exclude: Sequence[str], ca_file: str | os.PathLike[str] | None, left_out: Callable[[str, str], object],
    progress: Callable[[int, int], object],
) -> dict[str, dict[str, int]]:  # fmt: skip
    """See `Lake.sync_imap`."""
    with context.pinned():
        org = writable_org(context, org, store)
        root = context.resolve_folder(org, store, folder)
        root_path = start_batch(context, org, store, [root]).view.path(root)
        lookup = context.current()
    if root_path is None:
        raise UsageError(f"Folder {folder} is deleted at {store}. Choose another folder.")
    secret, tls = Secret.from_environment(), tls_context(ca_file)
    scope = {"org": org, "store": store, "endpoint": endpoint.account}
    with (
        connect(endpoint, secret, tls, prefers_tls=ca_file is not None) as server,
        nullcontext(lambda: None) if options.dry_run else exclusive(context.tables, scope) as renew,
    ):
        names = server.names(exclude)
        root_key = json.dumps([stable_names(context, org, [root])[root], names.root], ensure_ascii=False)
        mapping = MappingTable(context.tables, lookup, scope, dry_run=options.dry_run)
        session = Session(
            context, lookup.evaluator, org, store, root, root_path, root_key, options, server, names, mapping, renew, left_out
        )
        _run(session, progress)
    return {path: {name: session.counts[path][name] for name in COUNTS} for path in sorted({root_path, *session.counts})}


def _run(session: Session, progress: Callable[[int, int], object]) -> None:
    mailboxes = survey(session)
    if not (mailboxes.names or mailboxes.invalid or session.options.pushes):
        raise UsageError(f"The server has no mailbox {session.names.root!r}. Check its spelling and case, and the user's rights.")
    tree = FolderTree(session)
    pairing = Pairing(session, mailboxes, tree)
    pairs = pairing.pairs
    copies = read_copies(session, tree.lookup, pairs)
    pull = Pull(session, pairs, copies, session.evaluator.run(tree.lookup.where(mailboxes.links, id=pairs).node))
    pull.run(listing_of({pair.id: mailboxes.listings[pair.mailbox] for pair in pairs.values() if pair.mailbox}), progress)
    # Deletions come last, so that mail that was moved has reached its new place.
    deletions = Deletions(session, pairs, pull.links, copies)
    links = deletions.forget()
    if session.options.pushes:
        push(session, pairing, session.evaluator.run(imap_plan.pushes(copies.node, links=links.node)), progress)
    deletions.apply(pairing.unread_mailboxes())
