"""Import paths and names of earlier releases. Programs may keep using them; code in this package must not."""

from __future__ import annotations

import sys
from abc import ABCMeta
from collections.abc import Callable, Mapping, Sequence
from functools import wraps
from importlib import import_module
from importlib.machinery import ModuleSpec
from operator import attrgetter
from types import ModuleType
from typing import TYPE_CHECKING, Any, TypeVar, cast

T = TypeVar("T")
F = TypeVar("F", bound=Callable[..., Any])

_EVENTLOG_MODULES = (
    "csv_format", "dates", "decoding", "description", "event", "powershell_format", "reading", "records", "text_format",
    "writing", "xml_format",
)  # fmt: skip
_MAIL_MODULES = (
    "charsets", "detection", "discovery", "executors", "files", "folder_names", "identity", "maildir", "mbox", "mime",
    "outlook", "outlook.checksums", "outlook.code_pages", "outlook.conversion", "outlook.headers", "outlook.items",
    "outlook.libpff", "outlook.msg", "outlook.parts", "outlook.properties", "outlook.pst", "outlook.rtf", "posts", "processes",
    "register", "rows", "selection", "staging", "trees", "writing",
)  # fmt: skip
_MOVED_INTO_SUBPACKAGE = {
    "lake.editing": (
        "block_writer", "copying", "deletion_warnings", "edit_writer", "edits", "folder_batch", "name_warnings", "sync_store",
    ),
    "lake.reading": ("display", "holdings", "item_body", "snapshots", "whatif_baseline"),
    "lake.wrappers": ("former_members", "recent_checks", "type_checks"),
    "query.explain": ("round_plans",),
    "query.folders": (
        "deleted_folders", "folder_names", "folder_refs", "paths", "related_folders", "remote_paths", "store_view",
    ),
    "query.items": (
        "deleted_items", "documents", "item_changes", "item_lookup", "item_rows", "lost_posts", "mail_rows", "pending_items",
        "refused_posts",
    ),
    "query.reporting": ("event_log", "event_source"),
    "query.state": ("diff", "drain", "gaps", "hosts", "peer_status", "readiness", "status", "store_state"),
    "query.syncs": ("imap_mapping", "sync_health"),
    "spark.data": ("arrow_keys", "arrow_offsets", "conversion", "limits", "relation", "row_groups"),
    "spark.execution": ("batches", "evaluator", "plan_reuse", "prepared", "repeatable_query", "scheduler", "small"),
    "spark.graph": ("dag", "probes", "pushdown", "step", "traversal"),
    "spark.jobs": ("labels", "round_progress", "threads", "watchdog"),
    "spark.scratch": ("checkpoint", "leases", "spill"),
    "storage.backup": ("backup_files", "backup_rows", "copy_access"),
    "storage.delta": (
        "bloom_filters", "delta_log", "delta_rs", "delta_rs_cache", "fallback", "fetching", "hard_links", "history",
        "known_commits", "quoting", "statistics", "table_creation",
    ),
    "storage.recovery": ("content_files", "damage", "durability", "file_repair", "log_files", "table_repair", "torn_commits"),
    "storage.rounds": (
        "abandoned_rounds", "cursors", "digests", "ledger", "ledger_queries", "ledger_scans", "ledger_summary", "legacy_digests",
        "round_commit", "round_writer", "sha256_digests",
    ),
    "storage.sidecars": ("certificates", "locks", "presence", "sidecar_files"),
    "sync.control": ("activity", "clock", "exclusion", "health", "holds", "options", "requests", "supervision", "watch"),
    "sync.tree": (
        "bodies", "containers", "decisions", "deletions", "first_pass", "folders", "former_paths", "mapping", "mass_loss",
        "pairing", "patterns", "renames", "run", "sources", "spellings", "summaries", "survey", "sync_pass", "target",
    ),
    "sync.table.delta": (
        "constraints", "creation", "data_files", "expressions", "fallbacks", "history", "keyless", "keys", "layout_changes",
        "layouts", "log_files", "overwriting", "policies", "row_lookup", "schema_changes", "table_writes", "undo", "user_table",
        "write_errors",
    ),
    "sync.table.change_sets": ("batches", "generations", "listing", "manifests"),
    "sync.table.state": ("bases", "moves", "records"),
    "sync.table.rows": (
        "bounds", "checksums", "columns", "encoding", "key_filter", "packed_rows", "row_digests", "row_identity", "sizing",
    ),
    "sync.table.checks": ("verification", "verification_log"),
    "sync.table.life": ("drops", "interventions", "refusals"),
    "sync.table.applying": ("compaction", "facts", "write_check"),
}  # fmt: skip
"""The modules of each subpackage that were directly in its parent."""
_MOVED_TABLE_MODULES = {
    ("steps", "life"): "drops identity interventions key_choice observation reseeding rivals",
    ("steps", "planning"): "obstacles plan situation",
    ("steps", "comparing"): "comparison decisions deletion_limit inputs recount replacement scope values write_limits",
    ("steps", "applying"): "advice confirmation next_state reporting sending writing",
    ("checks", "life"): "refusals",
    ("checks", "applying"): "write_check",
    ("checks", "delta"): "constraints policies",
    ("change_sets", "applying"): "compaction",
    ("change_sets", "rows"): "encoding",
    ("state", "applying"): "facts",
    ("rows", "delta"): "keyless",
}
"""The modules that have moved between the packages of `sync.table`, by their former and their current package."""
_TABLE_IO_MODULES = " ".join(
    f"storage.backends.{name}"
    for name in (
        "backend", "table_rows", "spark.location", "spark.log", "spark.commits", "spark.settings", "spark.writer",
        "spark.compactor", "local.settings", "local.compactor",
    )
)  # fmt: skip
_BACKEND_PARTS = {
    "location": ("list_tables", "default_collation", "absolute_path", "threads", "address"),
    "location.sessions": ("check_read_settings",),
    "log": (
        "change_marker", "unless_changed", "version", "last_seen_version", "versions", "properties", "last_equivalent_version",
        "last_append", "maintenance_commits", "was_rewritten",
    ),
    "log.memory": ("cached", "known_commits", "whole_tables", "write_count"),
    "driver": ("arrow", "is_within"),
    "reader": ("raw_relation", "edits_between", "count", "read_ledger", "read_deferred", "read_raw"),
    "writer": (
        "append", "rewrite", "restore_version", "delete", "delete_matching", "to_dataframe", "save", "appends_without_spark",
    ),
    "compactor": ("optimize_and_vacuum", "compact_before_append"),
    "commits": ("sync", "creation_lock"),
    "sidecars": ("sync_lock", "announcing_maintenance", "maintenance_needs_lock", "save_certificate"),
}  # fmt: skip
_FORMER_BACKEND_MEMBERS = {
    **{name: f".{part}.{name}" for part, names in _BACKEND_PARTS.items() for name in names},
    **{
        name: f"storage.backends.local.former_members:{name}"
        for name in ("append_once", "append_with_delta_rs", "conform", "contains", "local_path")
    },
    "add_driver_reader": ".driver.with_fetch",
    "check_ledger_rollback": "storage.rounds.ledger_queries:check_rollback",
    "compact_remote_ledger": ".compactor.compact_by_round",
    "compact_small_files": ".compactor.compact_by_file_count",
    "create_schema": ".location.create",
    "damaged_log_files": ".log_checks.damaged_files",
    "folder": ".location.path",
    "in_schema": ".location.may_be_shared",
    "is_read_on_driver": ".driver.is_available",
    "is_stored_at": ".location.is_directory",
    "last_round_on_driver": ".driver.last_round",
    "local_dir": ".location.path",
    "managed_locations": ".location.managed_directories",
    "require_intact_log": ".log_checks.require_intact",
    "require_writer_role": "storage.rounds.ledger_queries:require_writer_role",
    "required_properties": ".settings.required",
    "set_properties": ".settings.update",
    "size_session_by": ".location.sessions.size_by",
    "url_files": ".location.driver_files",
    "uses_delta_rs": ".writer.appends_without_spark",
}
"""The members that `TableIO` and `Tables` had themselves."""

STORED_AS = {
    "folders": "hierarchy",
    "tree": "folder_properties",
    "lists": "replica_lists",
    "array": "backfill_array",
    "mail": "in_flight",
    "deferred": "deferred_edits",
    "contacts": "peer_contacts",
    "lives": "peer_incarnations",
}
TABLE_ALIASES = STORED_AS | {"letters": "in_flight_statuses", "taken": "ingested_edit_ids"}
"""Maps the released name of each table of the replication state to its current name."""
_RELEASED_TABLES = {current: released for released, current in TABLE_ALIASES.items()}
_OTHER_TABLE_NAME: dict[object, str] = dict([*TABLE_ALIASES.items(), *_RELEASED_TABLES.items()])
_RENAMED_FIELDS = {
    "Hierarchy": ("tree", "folders", "lists"),
    "RoundInputs": ("tree", "folders", "lists", "array", "contacts", "lives", "mail", "letters", "taken"),
    "RoundOutputs": ("tree", "folders", "lists", "array", "contacts", "lives"),
}

ALIASES: dict[str, str] = {
    "ancestors": "rules.ancestors",
    "ask": "",
    "ask.about": "query.explain.why_queries",
    "ask.candidates": "query.explain.source_candidates",
    "ask.deletions": "query.explain.pending_deletions",
    "ask.diff": "query.state.diff",
    "ask.drain": "query.state.drain",
    "ask.edits": "query.edits",
    "ask.eventlog": "eventlog",
    "ask.eventlog.event": "eventlog.event",
    "ask.eventlog.event:Deleted": "eventlog.event:DeletionEntry",
    "ask.eventlog.event:Posted": "eventlog.event:ItemEntry",
    "ask.eventlog.event:Sent": "eventlog.event:FolderEntry",
    "ask.eventlog.reading": "eventlog.reading",
    "ask.eventlog.writing": "eventlog.writing",
    "ask.events": "query.reporting.event_log",
    "ask.events:Log": "query.reporting.event_log:EventLog",
    "ask.evidence": "query.explain.evidence",
    "ask.gaps": "query.state.gaps",
    "ask.hops": "query.explain.hops",
    "ask.lines": "query.json_records",
    "ask.lines:Asked": "query.json_records:RecordFilter",
    "ask.reasons": "query.explain.reasons",
    "ask.reasons:CITED": "query.explain.reasons:CITED_RULES",
    "ask.reasons:HERE": "query.explain.reasons:HELD_CAUSES",
    "ask.reasons:TOLD": "query.explain.reasons:CAUSE_TEXTS",
    "ask.reasons:Told": "query.explain.reasons:CauseText",
    "ask.standing": "query.state.status",
    "ask.trace": "query.explain.trace",
    "ask.traffic": "query.reporting.traffic",
    "ask.why": "query.explain.causes",
    "between": "replication.state",
    "between:Between": "replication.state:ReplicationState",
    "cli.answers": "cli.commands.inspection",
    "cli.archive": "cli.class_archive",
    "cli.content": "cli.commands.items",
    "cli.demo": "cli.commands.demo",
    "cli.directory": "cli.commands.directory",
    "cli.doctor": "cli.environment_checks",
    "cli.ends": "cli.exit_codes",
    "cli.engine": "cli.commands.engine",
    "cli.files": "cli.output.file_formats",
    "cli.folders": "cli.commands.folders",
    "cli.foresight": "cli.commands.whatif",
    "cli.given": "cli.options",
    "cli.keeping": "cli.commands.maintenance",
    "cli.logs": "cli.commands.logs",
    "cli.looks": "cli.output.formatting",
    "cli.machine": "cli.commands.doctor",
    "cli.organizations": "cli.commands.organizations",
    "cli.playing": "cli.commands.play",
    "cli.reference": "cli.commands.docs",
    "cli.results": "cli.run_results",
    "cli.rounds": "cli.commands.rounds",
    "cli.rulebook": "cli.commands.rulebook",
    "cli.screen": "cli.output.screen",
    "cli.sets": "cli.commands.sets",
    "ddl": "model.ddl",
    "edge": "",
    "edge.answers": "query.reader",
    "edge.answers:Answers": "query.reader:SnapshotReader",
    "edge.archive": "cli.class_archive",
    "edge.asked": "",
    "edge.asked.answers": "query.reader",
    "edge.asked.answers:Answers": "query.reader:SnapshotReader",
    "edge.asked.around": "query.folders.related_folders",
    "edge.asked.eventlog": "query.reporting.event_source",
    "edge.asked.explained": "query.explain.lake_queries",
    "edge.asked.naming": "query.folders.folder_refs",
    "edge.asked.pages": "query.paging",
    "edge.asked.store_view": "query.folders.store_view",
    "edge.auditing": "maintenance.audit",
    "edge.briefly": "cli.output.status_line",
    "edge.cli": "cli",
    "edge.cli.answers": "cli.commands.inspection",
    "edge.cli.content": "cli.commands.items",
    "edge.cli.demo": "cli.commands.demo",
    "edge.cli.directory": "cli.commands.directory",
    "edge.cli.folders": "cli.commands.folders",
    "edge.cli.given": "cli.options",
    "edge.cli.keeping": "cli.commands.maintenance",
    "edge.cli.machine": "cli.commands.doctor",
    "edge.cli.playing": "cli.commands.play",
    "edge.cli.rounds": "cli.commands.rounds",
    "edge.cli.rulebook": "cli.commands.rulebook",
    "edge.cli.screen": "cli.output.screen",
    "edge.cli.sets": "cli.commands.sets",
    "edge.config": "config.resources",
    "edge.config:CONFIGURATION": "config.resources:PROJECT_FILE",
    "edge.config:stamp": "config.resources:build_fingerprint",
    "edge.configuration": "config.project",
    "edge.copying": "lake.editing.copying",
    "edge.delta": "storage.tables storage.snapshot " + _TABLE_IO_MODULES,
    "edge.delta.beside": "storage.sidecars.sidecar_files",
    "edge.delta.damage": "storage.failures",
    "edge.delta.digests": "storage.rounds.digests",
    "edge.delta.ledger": "storage.rounds.ledger",
    "edge.delta.ledger:Restored": "storage.rounds.ledger:RestoredStore",
    "edge.delta.ledger:Row": "storage.rounds.ledger:LedgerRow",
    "edge.delta.locks": "storage.sidecars.locks",
    "edge.delta.log": "storage.delta.delta_log",
    "edge.delta.making": "storage.delta.table_creation",
    "edge.delta.native": "storage.delta.delta_rs",
    "edge.delta.opening": "storage.delta.delta_rs_cache",
    "edge.delta.places": "storage.locations",
    "edge.delta.snapshot": "storage.snapshot",
    "edge.delta.sql": "storage.delta.quoting",
    "edge.delta.stored": _TABLE_IO_MODULES,
    "edge.delta.tables": "storage.tables",
    "edge.delta.waiting": "storage.backlog",
    "edge.delta.writer": "storage.rounds.round_commit",
    "edge.doctor": "cli.environment_checks",
    "edge.door": "query.folders.store_view",
    "edge.door:check": "lake.editing.edits:validate_edit",
    "edge.door:validate": "query.folders.store_view:StoreView.validate",
    "edge.interrupts": "config.process",
    "edge.keeping": "",
    "edge.keeping.agreement": "maintenance.state_comparison",
    "edge.keeping.auditing": "maintenance.audit",
    "edge.keeping.certificates": "storage.sidecars.certificates",
    "edge.keeping.repair": "maintenance.repair",
    "edge.keeping.upkeep": "maintenance.compaction",
    "edge.live": "cli.output.progress",
    "edge.mail": "mail",
    "edge.mail.executors": "mail.executors",
    "edge.mail.files": "mail.files mail.discovery",
    "edge.mail.mime": "mail.mime",
    "edge.mail.posts": "mail.posts",
    "edge.mail.processes": "mail.processes",
    "edge.mail.rows": "mail.rows",
    "edge.mail.writing": "mail.writing",
    "edge.manual": "cli.api_docs",
    "edge.metrics": "query.reporting.metrics",
    "edge.mime": "mail.mime",
    "edge.naming": "query.folders.folder_refs",
    "edge.pictures": "query.reporting.plots",
    "edge.pictures:FEW": "query.reporting.plots:UNIT_TICK_LIMIT",
    "edge.plain": "config.escaping",
    "edge.plan": "lake.configuration.planning",
    "edge.played": "sim.lake_writer",
    "edge.recording": "storage.rounds.round_writer",
    "edge.repair": "maintenance.repair",
    "edge.repeats": "replication.resubmission model.edit_ids",
    "edge.report": "query.reporting.html_report",
    "edge.report:DRAWN_FOLDERS": "query.reporting.html_report:MAX_PLOTTED_FOLDERS",
    "edge.report:DRAWN_LETTERS": "query.reporting.html_report:MAX_PLOTTED_DELIVERIES",
    "edge.report:Figures": "query.reporting.html_report:ReportData",
    "edge.report:TOLD_CAUSES": "query.reporting.html_report:MAX_CAUSES",
    "edge.report:audited": "query.reporting.html_report:last_audit",
    "edge.report:drawn": "query.reporting.html_report:render",
    "edge.report:figures": "query.reporting.html_report:report_data",
    "edge.restoring": "maintenance.restore",
    "edge.runner": "replication.runner replication.round_result replication.scheduling",
    "edge.runner:Played": "replication.round_result:RoundResult",
    "edge.session": "spark.session",
    "edge.session:CHECKPOINTS": "spark.session:CHECKPOINTING_PACKAGE",
    "edge.session:JUST_KILLED_S": "spark.session:EXIT_WAIT_S",
    "edge.session:LATE": "spark.session:JIT_THRESHOLD_FACTOR",
    "edge.session:MEMORY": "spark.session:DEFAULT_MEMORY",
    "edge.session:OPTIMIZED_LATE": "spark.session:JIT_OPTIONS",
    "edge.session:WITHOUT_DELTA": "spark.session:NO_DELTA_ERRORS",
    "edge.session:end": "spark.session:stop_session",
    "edge.session:is_given": "spark.session:has_existing_session",
    "edge.session:java_has_ended": "spark.session:jvm_has_exited",
    "edge.session:java_lives": "spark.session:jvm_is_healthy",
    "edge.session:stop_java": "spark.session:interrupt_jvm",
    "edge.spark": "",
    "edge.spark.crossing": "spark.scratch.spill",
    "edge.spark.files": "spark.runtime.file_systems",
    "edge.spark.fit": "spark.runtime.requirements",
    "edge.spark.given": "spark.runtime.external_session",
    "edge.spark.installed": "spark.runtime.installation",
    "edge.spark.quietly": "spark.runtime.quiet_logging",
    "edge.spark.temporary": "spark.runtime.temp_dirs",
    "edge.spark.tuned": "spark.runtime.tuning",
    "edge.spark.without_pandas": "spark.runtime.lazy_pandas",
    "edge.umask": "config.process",
    "edge.upkeep": "maintenance.compaction",
    "edge.world": "",
    "edge.world.acceptable": "maintenance.restore_checks",
    "edge.world.directory": "replication.directory",
    "edge.world.restoring": "maintenance.restore",
    "edge.world.rounds": "replication.execution",
    "edge.world.scratch": "storage.scratch",
    "edge.world.turns": "replication.round_times",
    "edge.world.views": "replication.state_rebuild",
    "engine": "cli.daemon",
    "engine.client": "cli.daemon.client",
    "engine.server": "cli.daemon.server",
    "engine.wire": "cli.daemon.protocol",
    "entries": "config.validation",
    "execute": "spark.execution.scheduler",
    "files": "config.files",
    "files.declared": "config.files.organization",
    "files.documents": "config.files.documents",
    "files.language": "config.files.grammar",
    "files.parts": "config.files.topology",
    "files.properties": "config.files.properties",
    "files.values": "config.files.values",
    "frame": "spark.graph.dag",
    "graph": "spark.graph.traversal",
    "keyed": "spark.data.arrow_keys",
    "keys": "model.keys",
    "lake.directory": "lake.configuration.directory",
    "lake.document_import": "lake.importing.document_steps",
    "lake.documents": "lake.importing.documents",
    "lake.edit_validation": "query.folders.store_view",
    "lake.edit_validation:check": "lake.editing.edits:validate_edit",
    "lake.edit_validation:validate": "query.folders.store_view:StoreView.validate",
    "lake.items:missing_body": "lake.reading.item_body:missing_body",
    "lake.fitting": "lake.wrappers.type_checks",
    "lake.foresight": "lake.whatif",
    "lake.host_planning": "lake.configuration.host_planning",
    "lake.import_history": "lake.importing.mail_history",
    "lake.import_with_spark": "lake.importing.mail_on_executors",
    "lake.imports": "lake.importing.mail",
    "lake.known": "lake.context",
    "lake.mails": "lake.importing.mail",
    "lake.organizations": "lake.configuration.organizations",
    "lake.outlook": "lake.reading.whatif_baseline",
    "lake.planning": "lake.configuration.planning",
    "lake.portrait": "lake.reading.display",
    "lake.questions": "lake.queries lake.record_queries lake.reading.snapshots",
    "lake:Lake.accepted": "lake.editing.edits:check_accepted",
    "lake:Lake.ahead": "lake.rounds:clocks_ahead",
    "lake:Lake.answers": "lake.wrappers.former_members:answers",
    "lake:Lake.behind": "lake.rounds:time_before_last_round",
    "lake:Lake.carry_out": "lake.configuration.organizations:commit_plan made=plan",
    "lake:Lake.declared": "lake.configuration.organizations:export_declaration",
    "lake:Lake.declared_line": "lake.configuration.organizations:declaration_record",
    "lake:Lake.diff_lines": "lake.diagnostics:diff_records",
    "lake:Lake.event_logs": "lake.diagnostics:event_logs",
    "lake:Lake.examine": "lake.wrappers.former_members:examine",
    "lake:Lake.expect": "lake.reading.snapshots:check_exists",
    "lake:Lake.folder_lines": "lake.configuration.organizations:folder_records",
    "lake:Lake.last_edits": "lake.record_queries:latest_edits most=limit",
    "lake:Lake.links": "lake.wrappers.former_members:links",
    "lake:Lake.listers": "lake.whatif:editing_stores",
    "lake:Lake.mend": "lake.maintenance:apply_repairs",
    "lake:Lake.needed": "lake.configuration.organizations:retirement_blocker",
    "lake:Lake.options": "lake.wrappers.former_members:options",
    "lake:Lake.organizations": "lake.context:LakeContext.organizations",
    "lake:Lake.plan": "lake.configuration.organizations:plan_declaration called=label said=document",
    "lake:Lake.refer": "lake.record_queries:referral_records",
    "lake:Lake.remedies": "lake.maintenance:plan_repairs",
    "lake:Lake.said": "lake.rounds:round_records played=result",
    "lake:Lake.set_options": "lake.configuration.organizations:update_options",
    "lake:Lake.status_lines": "lake.record_queries:status_records",
    "lake:Lake.stores_by_name": "lake.context:LakeContext.all_stores",
    "lake:Lake.stream": "lake.sql:stream_pages",
    "lake:Lake.suspend": "lake.configuration.directory:set_suspended",
    "lake:Lake.trace_lines": "lake.diagnostics:trace_records",
    "lake:Lake.unfit": "lake.context:LakeContext.config_errors",
    "lake:Lake.unlink": "lake.configuration.directory:remove_link",
    "lake:Lake.unlinked": "lake.configuration.organizations:unlinked_sites",
    "lake:Lake.version": "lake.context:LakeContext.version",
    "lake:Lake.whatif_lines": "lake.whatif:whatif_records called=label",
    "lake:Lake.where": "lake.context:LakeContext.where",
    "lake:Lake.why_lines": "lake.diagnostics:why_records",
    "maintenance.damage_repair": "maintenance.repair.damaged_files",
    "maintenance.mapping_repair": "maintenance.repair.optional_tables",
    "maintenance.remedy": "maintenance.repair.remedy",
    "maintenance.repair.remedy:Remedy.line": "maintenance.repair.remedy:Remedy.to_record",
    "materializer": "spark.scratch.checkpoint",
    "merging": "replication.tree_rebuild",
    **{
        f"model.round_data:{owner}.{name}": f".{TABLE_ALIASES[name]}"
        for owner, names in _RENAMED_FIELDS.items()
        for name in names
    },
    "maintenance.compaction:needed_bodies": "maintenance.purging:needed_bodies",
    "model.schemas:STORED_AS": "aliases:STORED_AS",
    "model.table:Column.says": ".description",
    "model.table:Table.row": ".row_description",
    "naming": "rules.edit_refs",
    "paths": "model.paths",
    "paths:shown": "model.paths:display_path",
    "paths:upwards": "model.paths:ancestry",
    "printed": "model.output_schemas",
    "printed:LINES": "model.output_schemas:RECORD_SCHEMAS",
    "printed:Line": "model.output_schemas:JsonRecord",
    "query.eventlog": "eventlog",
    **{f"query.eventlog.{name}": f"eventlog.{name}" for name in _EVENTLOG_MODULES},
    "query.eventlog.events": "query.reporting.event_log",
    "query.eventlog.source": "query.reporting.event_source",
    "query.folders.folder_names:FolderNames.members": ".active_stores",
    "query.reader:SnapshotReader.played": ".has_run",
    "query.reader:SnapshotReader.views": ".folder_names",
    "replication.hosts.peers:DEFAULT_TIMEOUT": "replication.hosts.polling:DEFAULT_TIMEOUT",
    "replication.hosts.peers:RETRY_TIMEOUT_S": "replication.hosts.polling:RETRY_TIMEOUT_S",
    "replication.hosts.peers:ledger_digests": "replication.hosts.polling:ledger_digests",
    "replication.hosts.peers:Peer.after": ".unread_after",
    "replication.hosts.peers:Peer.read_in_chain": ".last_read_round",
    "replication.hosts.peers:Peer.theirs": ".their_record",
    "replication.state:ReplicationState.play": "replication.advance:advance",
    "round": "replication.pipeline",
    "round:play": "replication.pipeline:build_round",
    "rows": "spark.data.conversion",
    "rules.checks": "rules.invariants",
    "rules.frames": "rules.dataframe_ops",
    "rules.history": "rules.history_invariants",
    "rules.places": "rules.placement",
    "rules.receipt": "rules.receiving",
    "rules.sources": "rules.source_ranking",
    "rules.violations": "rules.round_invariants",
    "schedules": "config.schedules",
    "settings": "config.policy",
    "settings:Again": "config.policy:Backoff",
    "settings:Clock": "config.policy:TimeOfDay",
    "settings:Clocks": "config.policy:TimesOfDay",
    "settings:KEYS": "config.policy:SORT_KEYS",
    "settings:MAIN": "config.policy:DEFAULT_ORG",
    "settings:NONE": "config.policy:NONE_VALUES",
    "settings:PROFILE": "config.policy:DEFAULT_PROFILE",
    "settings:age": "config.policy:parse_age_limit",
    "settings:single": "config.policy:expand_groups",
    "settings:span": "config.policy:positive_duration",
    "sim.asked": "sim.why_steps",
    "sim.asked:Past": "sim.why_steps:WhyHistory",
    "sim.ground": "sim.baseline",
    "sim.invention": "sim.initial_state",
    "sim.player:Line": "model.output_schemas:JsonRecord",
    "sim.player:Played.made": ".outputs",
    "sim.playing": "sim.run_state",
    "sim.playing:Playing": "sim.run_state:ScenarioRun",
    "sim.run_state:ScenarioRun.at_end": "sim.run_state:ScenarioRun.end_time",
    "sim.run_state:ScenarioRun.back_at": "sim.run_state:ScenarioRun.backup_at",
    "sim.run_state:ScenarioRun.before": ".previous_round_at",
    "sim.run_state:ScenarioRun.cut": ".disconnected",
    "sim.run_state:ScenarioRun.past": ".backups",
    "sim.run_state:ScenarioRun.place": ".round_index",
    "sim.run_state:ScenarioRun.remember": "sim.run_state:ScenarioRun.save_backup",
    "sim.run_state:ScenarioRun.shows": ".show_kinds",
    "sim.run_state:ScenarioRun.started": ".restarted",
    "sim.run_state:ScenarioRun.take_steps": "sim.run_state:ScenarioRun.advance_to place=round_index",
    "sim.run_state:ScenarioRun.to_come": ".remaining_steps",
    "sim.run_state:ScenarioRun.turn": "sim.run_state:ScenarioRun.clock_row",
    "sim.run_state:ScenarioRun.whys": ".why_steps",
    "sim.run_state:ScenarioRun.wrong": ".clock_skew",
    "sim.scenario:Scenario.unplayed": "sim.scenario:Scenario.skipped_steps",
    "sim.scenario:Scenario.ways": "sim.scenario:Scenario.fault_effects",
    "sim.why_steps:WhyHistory.remember": (
        "sim.why_steps:WhyHistory.record_round made=outputs turns=round_times places=round_indexes"
    ),
    "sim.why_steps:WhyHistory.why": "sim.why_steps:WhyHistory.answer_steps asked=due_steps",
    "sites": "rules.sites",
    "spark.data.relation:Relation.largest": ".estimated_rows",
    "storage.rounds.digests:BUCKET_DIGITS": "storage.rounds.sha256_digests:BUCKET_DIGITS",
    "storage.rounds.digests:absent_rows": "storage.rounds.sha256_digests:absent_rows",
    "storage.rounds.ledger:LedgerRow.written": "storage.rounds.ledger:LedgerRow.to_dict",
    "storage.mail": "mail",
    **{f"storage.mail.{name}": f"mail.{name}" for name in _MAIL_MODULES},
    "storage.mail.files:find": "mail.discovery:find",
    "storage.snapshot:Snapshot.as_found": ".reads_latest",
    "storage.snapshot:Snapshot.few": "storage.snapshot:Snapshot.read_if_small",
    "storage.snapshot:Snapshot.follows_tidying": ".follows_compaction",
    "storage.snapshot:Snapshot.furthest": ".latest_round_time",
    "storage.snapshot:Snapshot.is_at_hand": "storage.snapshot:Snapshot.is_readable_on_driver",
    "storage.snapshot:Snapshot.people": ".user_table_versions",
    "storage.snapshot:Snapshot.untouched": "storage.snapshot:Snapshot.is_unwritten",
    "storage.snapshot:Snapshot.void": ".uncommitted_rounds",
    **dict.fromkeys(("storage.table_io", "storage.delta.table_io"), _TABLE_IO_MODULES),
    **{
        f"{module}:TableIO": "storage.backends.backend:Backend"
        for module in ("edge.delta", "edge.delta.stored", "storage.table_io", "storage.delta.table_io")
    },
    **{f"storage.backends.backend:Backend.{name}": target for name, target in _FORMER_BACKEND_MEMBERS.items()},
    "storage.backends.spark.files:UrlFiles": "storage.backends.url.cleanup:UrlFiles",
    "storage.backends.spark.recovery:UrlRecovery": "storage.backends.url.cleanup:UrlRecovery",
    "storage.backends.spark.scratch:UrlScratch": "storage.backends.url.cleanup:UrlScratch",
    "spark.execution.evaluator:Evaluator.dataframe": ".user_dataframe",
    "spark.execution.evaluator:Evaluator.frame": ".sized_dataframe",
    "spark.execution.evaluator:Evaluator.lookup_frame": ".sized_dataframe",
    "spark.execution.evaluator:Evaluator.query": ".user_dataframe",
    "spark.execution.evaluator:Evaluator.spilled": ".move_to_executors",
    "spark.execution.evaluator:Evaluator.spooled": ".from_records",
    "spark.execution.evaluator:Evaluator.view": ".run_or_plan",
    "spark.execution.evaluator:Evaluator.writable": ".rows_to_append",
    "suspension": "rules.suspension",
    "sync.imap.emptied": "sync.tree.mass_loss",
    "sync.schema": "sync.replicate",
    **{f"sync.schema.{name}": f"sync.replicate.{name}" for name in ("call", "discovery", "member", "results", "schema_sync")},
    "sync.schema.keys": "sync.table.delta.keys",
    "sync.schema.lifecycle": "sync.table.life",
    "sync.session": "sync.tree.sync_pass",
    **{
        f"sync.table.{former}.{module}": f"sync.table.{current}.{module}"
        for (former, current), modules in _MOVED_TABLE_MODULES.items()
        for module in modules.split()
    },
    "sync.table.change_sets.conflicts": "sync.table.conflicts",
    "sync.table.steps": "",
    "sync.table.steps.life_facts": "sync.table.life.ruling",
    "sync.table.steps.table_holds": "sync.table.life.verdicts",
    "sync.table.comparison": "sync.table.comparing.decisions",
    "sync.table.mass_loss": "sync.table.comparing.deletion_limit",
    "sync.table.run": "sync.table.table_sync",
    "sync.table.survey": "sync.table.life.observation",
    "sync.table.values": "sync.table.comparing.values",
    "tables": "model.schemas model.state_schemas model.intermediate_schemas model.table",
    "tables:EVERY": "model.schemas:TABLES_AND_VIEWS",
    "tables:FRAMES": "model.intermediate_schemas:INTERMEDIATE_SCHEMAS",
    "threads": "spark.jobs.threads",
    "timeouts": "rules.timeouts",
    "units": "model.units",
    "units:AHEAD": "model.units:MAX_AHEAD",
    "units:SHOWN": "model.units:MAX_REPR_LENGTH",
    "units:before": "model.units:time_before",
    "units:confirmed": "model.units:check_not_ahead",
    "units:nearest": "model.units:did_you_mean",
    "units:shown": "model.units:short_repr",
    "units:unfit": "model.units:invalid_value",
    "units:unknown": "model.units:unknown_name",
    "words": "model.constants",
    "words:BY_ITSELF": "model.constants:STORE_GENERATED",
    "words:CARRYING": "model.constants:CHANGE_MESSAGE_TYPES",
    "words:FIRST": "model.constants:MIN_TIME",
    "words:Kind": "model.constants:RoundKind",
    "words:LARGEST": "model.constants:BIGINT_LIMIT",
    "words:LEVELS": "model.constants:MAX_FOLDER_DEPTH",
    "words:LONGEST_S": "model.constants:MAX_DURATION_S",
    "words:MOST_RESPONDERS": "model.constants:MAX_RESPONDERS",
    "words:Planned": "model.constants:PlanAction",
    "words:REPLICA": "model.constants:REPLICA_PREFIX",
    "words:SAID_AGAIN": "model.constants:REINGESTED_PREFIX",
    "words:SAYS_NOTHING": "model.constants:SORTS_LAST",
    "words:SLOTS": "model.constants:SCHEDULE_PATTERN",
    "words:Standing": "model.constants:ReplicaStatus",
    "words:WHOLE": "model.constants:WHOLE_OBJECT",
    "words:Why": "model.constants:TaskKind",
    "world": "model.round_data",
    "world:Results": "model.round_data:RoundOutputs",
    "world:Trees": "model.round_data:Hierarchy",
    "world:World": "model.round_data:RoundInputs",
    **{
        f"{subpackage.rpartition('.')[0]}.{module}": f"{subpackage}.{module}"
        for subpackage, modules in _MOVED_INTO_SUBPACKAGE.items()
        for module in modules
    },
    "maintenance.hosts.bodies": "maintenance.hosts.peer_content",
    "query.block_stream": "content.block_stream",
    "query.bodies": "content.body_join",
    "query.body_stream": "content.body_stream",
    "replication.hosts.bodies": "content.body_transfer",
    "replication.stored_blocks": "content.stored_blocks",
}
"""Maps a released `module`, `module:name` or `module:Class.member` to its current location, both relative to `pfspark`.

A module maps to one or more modules, separated by spaces, which are searched in order. An entry for a name takes precedence.
A member maps to a method, a property or a function that takes the instance first; the targets of `Lake` take its context instead.
Renamed parameters follow the target as `released=current`. An attribute maps to `.name`, and can only be read under its released
name. The class of a member must extend `WithAliases`.
"""

RENAMED_ARGUMENTS: dict[str, Mapping[str, str]] = {
    "cnset:join_up": {"pieces": "ranges", "alike": "attributes"},
    "cnset:label_of": {"life": "incarnation"},
    "cnset:meet": {"pieces": "rows"},
    "cntext:label": {"life": "incarnation"},
    "cntext:run_set": {"verb": "operation"},
    "errors:DamageError.__init__": {"said": "message"},
    "lake:Lake.apply": {"said": "document"},
    "lake:Lake.explain_round": {"cut": "disconnected"},
    "lake:Lake.maintain": {"told": "progress"},
    "lake:Lake.restore": {"again": "resubmit_lost", "agreed": "accepted_losses"},
    "lake:Lake.round": {"cut": "disconnected"},
    "lake:Lake.run": {"cut": "disconnected", "resting": "on_idle"},
    **{f"model.round_data:{owner}.__init__": TABLE_ALIASES for owner in _RENAMED_FIELDS},
    "sim.player:Played.__init__": {"made": "outputs"},
    "sim.player:play_on": {"world": "state", "playing": "runs"},
    "sim.player:rounds": {"world": "state", "playing": "runs", "past": "history"},
    **{
        f"{owner}.{method}": keywords
        for owner in ("sim.player:Record", "sim.lake_writer:LakeWriter")
        for method, keywords in {"restored": {"world": "state"}, "round": {"turns": "round_times", "made": "outputs"}}.items()
    },
}
"""Maps a current `module:function` or `module:Class.method` to its renamed arguments, each from released to current name.

Decorate the function or the class with `accepts_released_keywords`.
"""


def renamed(module: str, name: str) -> object:
    """Return the object that `module` offered as `name`. A module that has not moved calls this from its `__getattr__`."""
    target = ALIASES.get(f"{module.removeprefix('pfspark.')}:{name}")
    if target is None:
        raise AttributeError(f"module {module!r} has no attribute {name!r}")
    path, _, attribute = target.split()[0].partition(":")
    return attrgetter(attribute)(import_module(f"pfspark.{path}"))


def _former_member(owner: type[WithAliases], name: str) -> Any:
    """Return the descriptor of a former member."""
    for base in owner.__mro__:
        if entry := ALIASES.get(f"{base.__module__.removeprefix('pfspark.')}:{base.__name__}.{name}"):
            if entry.startswith("."):
                return property(attrgetter(entry[1:]))
            keywords = dict(pair.split("=") for pair in entry.split()[1:])
            return owner._as_member(name, renamed(base.__module__, f"{base.__name__}.{name}"), keywords)
    raise AttributeError(f"{owner.__name__!r} has no attribute {name!r}")


class _AliasType(ABCMeta):  # so that a subclass can also extend an abstract class
    if not TYPE_CHECKING:  # so that type checkers still report unknown attributes

        def __getattr__(cls, name: str) -> object:
            return _former_member(cls, name).__get__(None, cls)


class WithAliases(metaclass=_AliasType):
    """A class whose former members stay callable, although `dir` and `help` no longer list them."""

    @staticmethod
    def _as_member(name: str, target: Any, keywords: Mapping[str, str]) -> Any:
        """Return the descriptor for a former member's target. Override this if the targets need an adapter."""
        return _with_keywords(target, keywords) if keywords else target

    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> object:
            if any(name in vars(base) for base in type(self).__mro__):  # a property raised AttributeError: do not mask it
                return object.__getattribute__(self, name)
            return _former_member(type(self), name).__get__(self, type(self))


def accepts_released_keywords(target: F) -> F:
    """Decorate a function or a class, so that it or its methods take the keywords that `RENAMED_ARGUMENTS` lists."""
    name = f"{target.__module__.removeprefix('pfspark.')}:{target.__qualname__}"
    if not isinstance(target, type):
        return cast(F, _with_keywords(target, RENAMED_ARGUMENTS[name]))
    for key, keywords in RENAMED_ARGUMENTS.items():
        owner, _, method = key.rpartition(".")
        if owner == name:
            # `dataclasses.replace` passes every field under its current name, in addition to the caller's keywords.
            may_repeat = method == "__init__" and hasattr(target, "__dataclass_fields__")
            setattr(target, method, _with_keywords(getattr(target, method), keywords, may_repeat=may_repeat))
    return target


def _with_keywords(function: Callable[..., T], keywords: Mapping[str, str], *, may_repeat: bool = False) -> Callable[..., T]:
    """Wrap a function to take released keywords. If an argument `may_repeat` under both names, the released one is used."""

    @wraps(function)
    def with_current_names(*args: Any, **kwargs: Any) -> T:
        for released in kwargs.keys() & keywords.keys():
            if keywords[released] in kwargs and not may_repeat:
                raise TypeError(f"{function.__qualname__}() got both {keywords[released]!r} and its former name {released!r}")
            kwargs[keywords[released]] = kwargs.pop(released)
        return function(*args, **kwargs)

    vars(with_current_names)["released_keywords"] = keywords
    return with_current_names


def current_table(name: str) -> str:
    """Return the current name of a table, given either of its names."""
    return TABLE_ALIASES.get(name, name)


def released_table(name: str) -> str:
    """Return the released name of a table, given either of its names."""
    return _RELEASED_TABLES.get(name, name)


class ByTableName(dict[str, T]):
    """A dictionary in which a lookup finds a table under both its current and its released name."""

    def __missing__(self, name: str) -> T:
        if name not in self:
            raise KeyError(name)
        return self[_OTHER_TABLE_NAME[name]]

    def __contains__(self, name: object) -> bool:
        return super().__contains__(name) or super().__contains__(_OTHER_TABLE_NAME.get(name))

    def get(self, name: str, default: Any = None, /) -> Any:
        """Return the entry of a table, or `default`."""
        return self[name] if name in self else default  # noqa: SIM401


def with_released_keys(tables: Mapping[str, T]) -> ByTableName[T]:
    """Return a copy for API users. It lists the released names, because a program may copy it or compare its keys."""
    return ByTableName({released_table(name): table for name, table in tables.items()})


class _AliasModule(ModuleType):
    """A released module that looks up its attributes at their current location."""

    def __getattr__(self, name: str) -> object:
        module = self.__name__.removeprefix("pfspark.")
        if name == "__all__":
            return [each for each in dir(self) if not each.startswith("_")]
        if not name.startswith("__") and f"{module}:{name}" not in ALIASES:
            for current in self._targets():
                # A submodule that has its own alias must be imported through that alias.
                if f"{module}.{name}" not in ALIASES and hasattr(current, name):
                    return getattr(current, name)
        return renamed(self.__name__, name)

    def __dir__(self) -> list[str]:
        prefix = self.__name__.removeprefix("pfspark.") + ":"
        names = {alias.removeprefix(prefix) for alias in ALIASES if alias.startswith(prefix)}
        return sorted(names.union(*(getattr(current, "__all__", vars(current)) for current in self._targets())))

    def _targets(self) -> list[ModuleType]:
        return [import_module(f"pfspark.{path}") for path in ALIASES[self.__name__.removeprefix("pfspark.")].split()]


class _AliasImporter:
    """A meta path finder and loader for the modules in `ALIASES`."""

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        package, _, module = name.partition(".")
        if package != "pfspark" or module not in ALIASES:
            return None
        return ModuleSpec(name, self, is_package=True)  # type: ignore[arg-type]  # importlib.abc.Loader is slow to import

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        return _AliasModule(spec.name)

    def exec_module(self, module: ModuleType) -> None:
        """Do nothing: the targets are imported on first use."""


def install() -> None:
    """Make the released import paths importable."""
    # First, so that a stale directory of bytecode in an upgraded checkout is not imported as a namespace package.
    sys.meta_path.insert(0, _AliasImporter())
