"""The layout of a table: what a new copy gets besides the names and types of its columns."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from typing import Any

from pydantic import BaseModel, field_validator
from pyspark.sql.types import NullType, StructField, StructType

from pfspark.storage.delta.quoting import column
from pfspark.sync.records import digest
from pfspark.sync.table.delta import expressions, log_files, nested_nulls, text_types
from pfspark.sync.table.delta.details import CONSTRAINT_PREFIX, is_constraint, is_path_in, replicated_properties
from pfspark.sync.table.delta.user_table import UserTable
from pfspark.sync.table.rows import columns

KEY_PROPERTY = "pfspark.key"
"""The table property in which a user can name the key columns, separated by commas."""
NOT_NULL_CHECK = "pfspark_not_null_"
"""The start of the name of a CHECK constraint that stands in for NOT NULL, where Delta cannot add that to a column."""
_REQUIRED_FIELD = f"{CONSTRAINT_PREFIX}pfspark_required_"
DEFAULT_EXPRESSION = "CURRENT_DEFAULT"
_COPIED_PROPERTIES = frozenset(
    f"delta.{name}"
    for name in """
    appendOnly autoOptimize autoOptimize.autoCompact autoOptimize.optimizeWrite castIcebergTimeType checkpoint.writeStatsAsJson
    checkpoint.writeStatsAsStruct checkpointInterval checkpointPolicy checkpointRetentionDuration columnMapping.mode
    compatibility.symlinkFormatManifest.enabled dataSkippingNumIndexedCols dataSkippingStatsColumns dataSkippingStringPrefixLength
    deletedFileRetentionDuration enableDeletionVectors enableExpiredLogCleanup enableIcebergCompatV1 enableIcebergCompatV2
    enableIcebergCompatV3 enableInCommitTimestamps enableRowTracking enableTypeWidening enableVariantShredding isolationLevel
    logRetentionDuration randomPrefixLength randomizeFilePrefixes setTransactionRetentionDuration targetFileSize
    tuneFileSizesForRewrites universalFormat.enabledFormats writePartitionColumnsToParquet
    """.split()  # noqa: SIM905
)
"""The Delta properties that users choose. Any other may describe one table's history or catalog, or be set by a platform for its
own use. A copy gets a change feed in any case."""


class ColumnLayout(BaseModel, frozen=True):
    """What a column has besides its portable type. `default` and `generated` are SQL expressions, and `texts` are `TextTypes`."""

    comment: str | None = None
    is_required: bool | None = None
    default: str | None = None
    generated: str | None = None
    texts: dict[str, str] | None = None

    @field_validator("texts")
    @classmethod
    def _keep_valid(cls, texts: dict[str, str] | None) -> dict[str, str] | None:
        return {key: sql for key, sql in sorted((texts or {}).items()) if text_types.is_valid(sql)} or None


class Layout(BaseModel, frozen=True):
    """A table's layout.

    Attributes:
        properties: The table properties, which include the CHECK constraints.
        columns: The columns that have any `ColumnLayout`, by their lower-case names.
        void_columns: The position of each column of the type `void`, by its name. Such a column has no values to replicate.
        unknown: Descriptions of what the table has, but a copy cannot get.
    """

    partition_columns: tuple[str, ...] = ()
    clustering_columns: tuple[str, ...] = ()
    clusters_automatically: bool = False
    comment: str | None = None
    properties: dict[str, str] = {}
    columns: dict[str, ColumnLayout] = {}
    void_columns: dict[str, int] = {}
    unknown: tuple[str, ...] = ()

    @field_validator("properties")
    @classmethod
    def _keep_portable(cls, properties: dict[str, str]) -> dict[str, str]:
        """Leave out what a copy does not get. Earlier releases have stored and sent layouts with more properties."""
        return {name: value for name, value in properties.items() if _is_portable(name)}

    def of_column(self, name: str) -> ColumnLayout:
        """Return the layout of a column, given its name in any letter case."""
        return self.columns.get(name.lower(), ColumnLayout())

    def texts_of(self, name: str) -> text_types.TextTypes:
        """Return the lengths and collations of a column."""
        return self.of_column(name).texts or {}

    def column_names(self, schema: StructType) -> list[str]:
        """Return the names of a portable schema, with the void columns in their places."""
        names = [*schema.names]
        for name, position in sorted(self.void_columns.items(), key=lambda each: each[1]):
            if not columns.field_named(schema, name):
                names.insert(position, name)
        return names

    def parts(self) -> dict[str, Any]:
        """Flatten the layout into the settings that a user can change one by one, so that two layouts can be compared.

        The keys are `arrangement` (partitioning and clustering), `comment`, `property NAME`, and for a column `comment NAME`,
        `is_required NAME`, `default NAME`, `generated NAME` and `texts NAME`. Settings without a value are left out.
        """
        arrangement = self.partition_columns, self.clustering_columns, self.clusters_automatically
        if self.clusters_automatically:  # each site then chooses its own columns
            arrangement = (), (), True
        parts = {
            "arrangement": arrangement if any(arrangement) else None,
            "comment": self.comment,
            **{f"property {name}": value for name, value in self.properties.items()},
            **{f"{part} {name}": value for name, each in self.columns.items() for part, value in each},
        }
        return {name: value for name, value in parts.items() if value is not None}

    def digests(self) -> dict[str, str]:
        """Return a short hash of each of the `parts`, by which a later pass sees whether a user has changed it."""
        # Engines store the same constraint with different spaces.
        return {
            part: _digest(expressions.with_uniform_spaces(value) if is_constraint(part.partition(" ")[2]) else value)
            for part, value in self.parts().items()
        }

    def parts_other_than(self, digests: Mapping[str, str]) -> set[str]:
        """Return the keys of the `parts` that are missing from `digests`, or have another digest there."""
        parts = self.parts()
        # Earlier releases hash a constraint's exact text, without making its spaces uniform.
        return {part for part, value in self.digests().items() if digests.get(part) not in (value, _digest(parts[part]))}

    def without_collations(self) -> Layout:
        """Return the layout with binary strings. Open-source Delta stores no others."""
        return self.with_parts(
            {part: text_types.lengths(value) if part.startswith("texts ") else value for part, value in self.parts().items()}
        )

    def followed(self) -> Layout:
        """Return only the parts that a copy keeps in step with its source: comments, constraints, defaults and text types."""
        return self.without([part for part in self.parts() if not is_followed(part)])

    def has_digests(self, digests: Mapping[str, str]) -> bool:
        """Return whether the layout has exactly these `digests`, ignoring those of properties that are no longer copied."""
        named = ((part, *part.partition(" ")[::2]) for part in digests)
        return self.digests() == {part: digests[part] for part, kind, name in named if kind != "property" or _is_portable(name)}

    def without(self, parts: Collection[str | None]) -> Layout:
        """Return the layout without the `parts` that have these keys."""
        return self.with_parts({key: value for key, value in self.parts().items() if key not in parts}) if parts else self

    def with_parts(self, parts: Mapping[str, Any]) -> Layout:
        """Build a layout from settings in the form that `parts` returns. Only `void_columns` and `unknown` come from this one."""
        properties, of_columns = {}, dict[str, dict[str, Any]]()
        for key, value in parts.items():
            kind, _, name = key.partition(" ")
            if kind == "property":
                properties[name] = value
            elif name:
                of_columns.setdefault(name, {})[kind] = value
        partitioning, clustering, is_automatic = parts.get("arrangement", ((), (), False))
        return Layout(
            partition_columns=partitioning,
            clustering_columns=clustering,
            clusters_automatically=is_automatic,
            comment=parts.get("comment"),
            properties=properties,
            columns={name: layout for name, each in of_columns.items() if (layout := ColumnLayout(**each)) != ColumnLayout()},
            void_columns=self.void_columns,
            unknown=self.unknown,
        )


def _digest(part: object) -> str:
    return digest(part)[:8]


def _is_portable(name: str) -> bool:
    """Return whether a copy gets the table property with this name."""
    return name == KEY_PROPERTY or is_constraint(name) or name in _COPIED_PROPERTIES


def is_followed(part: str) -> bool:
    """Return whether a copy keeps this one of the `Layout.parts` in step with its source."""
    kind, _, name = part.partition(" ")
    return is_constraint(name) if kind == "property" else kind in ("comment", "is_required", "default", "texts")


def read_layout(table: UserTable) -> Layout:
    """Return the layout of a table.

    An identity column counts as a required plain one: a copy must take the source's values, and cannot generate any.
    """
    # Only the Delta log shows the expressions of generated columns. `logged` is None if the log's files cannot be read.
    logged, detail, declared = log_files.column_metadata(table), table.detail, table.projection.fields
    of_columns = {each.name.lower(): _column_layout(table, each, (logged or {}).get(each.name, {})) for each in declared}
    stand_ins = CONSTRAINT_PREFIX + NOT_NULL_CHECK
    properties = {name: value for name, value in detail.properties.items() if not name.startswith(stand_ins)}
    hides_generation = logged is None and "generatedColumns" in detail.features
    layout = Layout(
        partition_columns=tuple(detail.partition_columns),
        clustering_columns=tuple(detail.clustering_columns),
        clusters_automatically=detail.clusters_automatically,
        comment=detail.comment or None,
        properties=_required_fields(declared) | properties,
        columns={name: each for name, each in of_columns.items() if each != ColumnLayout()},
        void_columns={each.name: index for index, each in enumerate(declared) if isinstance(each.dataType, NullType)},
        unknown=(*_void_fields(declared), *["any generated columns (the source's catalog hides them)"] * hides_generation),
    )
    return layout if table.name.columns is None else restricted(layout, table.schema, detail.local_columns)


def _required_fields(declared: StructType) -> dict[str, str]:
    """Return a CHECK constraint for each field of a struct that is NOT NULL. Unlike that, it can be added to any table.

    It accepts a null struct, which other engines than Spark write.
    """
    found = (each for field in declared for each in nested_nulls.requirements(field, column(field.name)))
    paths = [each.path for each in found if len(each.path) > 1 and not each.is_in_collection]
    conditions = (f"{column(*path[:-1])} IS NULL OR {column(*path)} IS NOT NULL" for path in paths)
    return {_REQUIRED_FIELD + _digest(each.lower()): expressions.with_uniform_spaces(each) for each in conditions}


def read_texts(table: UserTable) -> Layout:
    """Return only the text types of a table's layout, which takes no read of its log."""
    return Layout(columns={each.name.lower(): ColumnLayout(texts=text_types.of_field(each)) for each in table.projection.fields})


def _column_layout(table: UserTable, field: StructField, logged: Mapping[str, Any]) -> ColumnLayout:
    return ColumnLayout(
        comment=field.metadata.get("comment") or None,  # a statement removes a comment by making it empty
        is_required=not field.nullable or has_not_null_check(table, field.name) or log_files.IDENTITY_STEP in logged or None,
        default=field.metadata.get(DEFAULT_EXPRESSION),
        generated=logged.get(log_files.GENERATION_EXPRESSION),
        texts=text_types.of_field(field),
    )


def restricted(layout: Layout, schema: StructType, local: Collection[str]) -> Layout:
    """Return a layout without what may concern other columns than those of a portable schema, such as the `local` ones.

    A column that is generated from another such column becomes a plain one.
    """
    layout = _of_columns(layout, schema)
    generated = {f"generated {name}": each.generated for name, each in layout.columns.items() if each.generated}
    layout = layout.without([part for part, sql in generated.items() if not expressions.uses_only(sql, schema, local)])
    return layout.model_copy(update={"properties": replicated_properties(layout.properties, schema, local)})


def not_null_check(name: str) -> str:
    """Return the name of the constraint that stands in for NOT NULL on a column."""
    return f"{NOT_NULL_CHECK}{digest(name.lower())[:8]}"


def has_not_null_check(table: UserTable, name: str) -> bool:
    """Return whether a constraint stands in for NOT NULL on a column."""
    return CONSTRAINT_PREFIX + not_null_check(name) in table.detail.properties


def _void_fields(declared: StructType) -> Iterator[str]:
    """Yield a description of each nested field of the type VOID, which a copy cannot get."""
    for field in (each for each in declared if not isinstance(each.dataType, NullType)):
        for name, kind in columns.nested_fields(field.dataType):
            if isinstance(kind, NullType) and name:
                yield f"the field {name} of column {field.name} (it has the type VOID)"


def trusted(layout: Layout, schema: StructType) -> tuple[Layout, list[str]]:
    """Remove from another site's layout what is unsafe to apply here. Return the rest, and descriptions of the omissions.

    Delta evaluates constraints, defaults and generated columns with the writer's privileges, so one is kept only if it computes
    its value from the row alone. A default may also use the time or `uuid()`.
    """
    names = [name for name, _ in columns.nested_fields(schema)]
    kept, omitted = {}, [*layout.unknown]
    for key, value in layout.parts().items():
        kind, _, name = key.partition(" ")
        subject = {"default": f"the default of {name}", "generated": f"the expression of the generated column {name}"}.get(kind)
        if kind == "property" and is_constraint(name):
            subject = f"the constraint {name[len(CONSTRAINT_PREFIX) :]}"
        if subject and not (expressions.is_safe_default(value) if kind == "default" else expressions.is_pure(value, names)):
            omitted.append(f"{subject} ({value} does not compute its value from the row alone)")
        else:
            kept[key] = value
    return layout.with_parts(kept), omitted


def merged(current: Layout, inherited: Mapping[str, str], source: Layout, schema: StructType) -> Layout:
    """Return the layout that a table gets when it is replaced with another site's, or follows its ALTER statements.

    Args:
        current: The table's layout now.
        inherited: The `Layout.digests` that the source had before. A part that differs from them is a local user's, and stays.
        source: The new layout of the source, which must be `trusted`.
        schema: The new portable schema. The parts that belong to other columns are dropped.
    """
    # Take the source's settings, except for unchanged ones that were removed here. Then add those that were changed here.
    here, changed_at_source = current.parts(), source.parts_other_than(inherited)
    parts = {
        key: value for key, value in source.parts().items() if key in here or key in changed_at_source
    }  # a user may remove one
    changed_here, differing = current.parts_other_than(inherited), current.parts_other_than(source.digests())
    parts |= {key: value for key, value in here.items() if key in changed_here or key not in differing}
    # A copy that has not been able to follow a type must not look as if its users had changed it.
    parts |= {key: value for key, value in source.parts().items() if key.startswith("texts ")}
    return _of_columns(source.with_parts(parts), schema)


def _of_columns(layout: Layout, schema: StructType) -> Layout:
    """Return a layout with only the partitioning, clustering and column settings whose columns a portable schema has."""
    arranged = {
        name: tuple(each for each in getattr(layout, name) if is_path_in(schema, each))
        for name in ("partition_columns", "clustering_columns")
    }
    remaining = {name: each for name, each in layout.columns.items() if name in map(str.lower, layout.column_names(schema))}
    return layout.model_copy(update=arranged | {"columns": remaining})
