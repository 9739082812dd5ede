"""Two hosts whose users work on equal files and on conflict copies before they hear from each other."""

import shutil
import unicodedata

import pytest

from tests.support.file_sync import contents, put
from tests.support.hosts import Sites, declaration
from tests.support.syncs import sync

pytestmark = [pytest.mark.exhaustive, pytest.mark.data_loss]

NFC, NFD = (unicodedata.normalize(form, "Büro") for form in ("NFC", "NFD"))
CONFLICTS = ("crossed", "late copy", "late file", "same", "all at one", "in turn", "moved")


def test_no_old_text_returns_and_one_copy_stays(spark, tmp_path):
    a, b = (roots := {store: tmp_path / f"share {store}" for store in "AB"}).values()
    declared = declaration(tmp_path, {store.lower(): [store] for store in roots}, {"/Shared": [*roots]})
    for root, spelling in ((a, NFC), (b, NFD)):
        put(root, {f"early/{name}": name for name in ("both", "renamed", "edited and deleted")} | {f"early/{spelling}": "old"})
        put(root, {f"{directory}/f": "old" for directory in CONFLICTS} | {"gone/f": "gone"})

    def texts(directory):
        assert contents(a / directory) == contents(b / directory)
        return sorted(contents(a / directory).values())

    def copy(root, directory):
        return next((root / directory).glob("*conflict*"))

    with Sites.create(spark, declared) as sites:

        def make_passes(stores="AB"):
            return [sync(sites[store.lower()], roots[store], store, delete=True, wait=False) for store in stores]

        def flush():
            return sum(sites[host].run(flush=True) for host in "aba")

        def settle():
            for _ in range(5):
                totals = make_passes()
                if not flush() and all(each.keys() <= {"known"} for each in totals):
                    return
            pytest.fail("The sites do not come to rest.")

        flush(), make_passes()
        put(a, {"early/both": "at a", "early/edited and deleted": "edited"})
        put(b, {"early/both": "at b"})
        for name in (NFD, "edited and deleted"):
            (b / "early" / name).unlink()
        (b / "early/renamed").rename(b / "early/new name")
        shutil.rmtree(a / "gone")
        settle()
        assert texts("early") == ["at a", "at b", "edited", "renamed"] and (a / "early/new name").exists()
        assert texts("gone") == []

        for root in (a, b):
            put(root, {f"{directory}/f": f"{directory} at {root.name[-1]}" for directory in CONFLICTS})
        make_passes(), flush(), make_passes()
        winners = {directory: (a / directory / "f").read_text() for directory in CONFLICTS}
        losers = {directory: copy(a, directory).read_text() for directory in CONFLICTS}
        for path in (a / "crossed/f", copy(b, "crossed"), copy(a, "late copy"), a / "late file/f", a / "moved/f"):
            path.unlink()
        for path in (copy(a, "same"), copy(b, "same"), copy(a, "all at one"), b / "all at one/f", copy(a, "in turn")):
            path.unlink()
        make_passes()
        (a / "all at one/f").unlink()
        make_passes("A"), flush()
        for path in (b / "late copy/f", copy(b, "late file")):
            path.unlink()
        copy(b, "moved").rename(b / "moved/chosen")
        make_passes("B")
        (b / "in turn/f").unlink()
        settle()
        assert {directory: texts(directory) for directory in CONFLICTS} == {
            "crossed": [winners["crossed"]], "late copy": [losers["late copy"]], "late file": [winners["late file"]],
            "same": [winners["same"]], "all at one": [], "in turn": [], "moved": [losers["moved"]],
        }  # fmt: skip

        (a / "crossed/f").unlink()
        make_passes("A"), flush(), make_passes("B")
        assert texts("crossed") == []
