"""The edit ID of mail keeps its stored format, and Python and Spark read it alike."""

from __future__ import annotations

import pytest
from pyspark.sql import SparkSession

from pfspark.mail import mail_ids

STORED = {
    "mail:@create_folder:1f:ab12:1": ("@create_folder:1f", "ab12", 1),
    "mail:PFS1~2:7:outlook-ab12:999999999": ("PFS1~2:7", "outlook-ab12", 999_999_999),
    "mail:@mail:two\nlines:ab12:2": ("@mail:two\nlines", "ab12", 2),
}
UNNUMBERED = ("mail:@f:ab12:copy", "mail:@f:ab12:1234567890", "mail:@f:ab12:1\n")
OTHERS = ("post:1f", "mail:", "mail:@f:ab12", "email:@f:ab12:1")


@pytest.mark.parametrize("edit_id", STORED)
def test_stored_id_is_built_and_parsed(edit_id: str) -> None:
    folder, identity, occurrence = STORED[edit_id]
    assert mail_ids.build(folder, identity, occurrence) == edit_id
    assert mail_ids.parse(edit_id) == (folder, identity, str(occurrence))
    assert edit_id.startswith(mail_ids.folder_prefix(folder))


@pytest.mark.parametrize("edit_id", UNNUMBERED)
def test_import_accepts_any_occurrence(edit_id: str) -> None:
    assert mail_ids.parse(edit_id)[:2] == ("@f", "ab12")


@pytest.mark.parametrize("edit_id", OTHERS)
def test_other_id_is_not_parsed(edit_id: str) -> None:
    assert mail_ids.parse(edit_id) is None


def test_spark_builds_the_stored_ids(spark: SparkSession) -> None:
    fields = spark.createDataFrame(list(STORED.values()), "folder string, identity string, occurrence bigint")
    assert [edit_id for (edit_id,) in fields.select(mail_ids.build_column(*fields.columns)).collect()] == list(STORED)


def test_spark_parses_ids_and_a_sync_requires_a_number(spark: SparkSession) -> None:
    expected = {
        **{edit_id: (folder, identity, identity, number) for edit_id, (folder, identity, number) in STORED.items()},
        **dict.fromkeys(UNNUMBERED, ("@f", "ab12", None, None)),
        **dict.fromkeys(OTHERS, ("", "", None, None)),
    }
    ids = spark.createDataFrame([(each,) for each in expected], "id string")
    rows = ids.select("id", *mail_ids.folder_and_identity("id"), *mail_ids.identity_and_occurrence("id")).collect()
    assert {row[0]: row[1:] for row in rows} == expected
