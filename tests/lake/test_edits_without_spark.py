"""Common edits on a local lake start no JVM."""

from __future__ import annotations

from pathlib import Path

import pytest

from pfspark import Lake
from pfspark.errors import UsageError

DECLARATION = {"stores": {"A": {"site": "X"}, "B": {"site": "X"}}, "folders": {"/Sales": {"replicas": ["A", "B"]}}}


@pytest.mark.integration
def test_apply_post_and_import_need_no_spark(tmp_path: Path) -> None:
    box = tmp_path / "in.mbox"
    box.write_bytes(b"From a@example.com Mon Jan  5 08:00:00 2026\nSubject: one\n\nhello\n\n")
    with Lake.create((tmp_path / "lake").as_uri(), lambda: pytest.fail("An edit started Spark.")) as lake:
        lake.apply(DECLARATION)
        lake.folder_create("A", "/Sales/West")
        assert lake.apply(DECLARATION).is_empty
        assert [lake.post("A", "/Sales/West", "text", "note", edit_id="key") for _ in range(2)] == ["key", "key"]
        lake.modify("A", "/Sales/West", "note", "new text")
        assert [lake.import_mail(box, "A", "/Sales")["posted"] for _ in range(2)] == [1, 0]
        assert [*lake.replica_add("A", "/Sales", "B", recursive=True).edits] == ["/Sales/West"]
        with pytest.raises(UsageError, match="Did you mean '/Sales'"):
            lake.post("A", "/Sale", "text")
