"""MSG and PST files give the same access to properties."""

from struct import pack
from uuid import UUID

import pytest

from pfspark.mail.outlook import msg, pst, read_msg, read_pst
from pfspark.mail.outlook.items import BINARY, CURRENCY, LONG, MULTIPLE, SHORT, STRING8, ConversionError, Named, Tag, Value
from pfspark.mail.outlook.names import PUBLIC_STRINGS
from pfspark.mail.outlook.properties import Properties
from tests.mail.outlook_files import Folder, Message, msg_bytes, pst_bytes

SET = UUID("00062008-0000-0000-c000-000000000046")
CASES = {
    Named(SET, 0x8503): (True, Properties.boolean, True),
    Named(SET, 0x8506): (False, Properties.boolean, False),
    Named(SET, "Größe"): (1.5, Properties.real, 1.5),
    Named(SET, 1): (Value(CURRENCY, pack("<q", -12_500)), Properties.real, -1.25),
    Named(SET, 2): (Value(LONG, pack("<q", 2**40)), Properties.integer, 2**40),
    Named(SET, 3): (Value(SHORT, pack("<h", 7)), Properties.integer, 7),
    Named(SET, 4): (SET, Properties.binary, SET.bytes_le),
    Named(SET, 5): ([b"a\0\0", b"", b"c" * 2000], Properties.binaries, [b"a\0\0", b"", b"c" * 2000]),
    Named(SET, 6): (Value.multiple(STRING8, [b"B\xfcro"]), Properties.texts, ["Büro"]),
    Named(SET, 7): ([], Properties.texts, []),
    Named(PUBLIC_STRINGS, "Keywords"): (["Paid", "Büro"], Properties.texts, ["Paid", "Büro"]),
    Named(PUBLIC_STRINGS, 1): ("Text", Properties.text, "Text"),
    0x6000: ([1, 2, 3], Properties.binaries, [pack("<I", number) for number in (1, 2, 3)]),
}


@pytest.mark.parametrize("form", ["msg", "pst"])
def test_every_type_and_name_is_read(form, tmp_path, monkeypatch):
    values = {key: case[0] for key, case in CASES.items()}
    message = Message({Tag.MESSAGE_CLASS: "IPM.Note"}, [{Named(SET, 0x8503): True}], [Message(values)])

    def check(item, *_, **__):
        assert item.keys() == [Tag.MESSAGE_CLASS] and item.get(Named(SET, 0x8503)) is item.get(Named(SET, "Unused")) is None
        assert [Properties(get, []).boolean(Named(SET, 0x8503)) for get in item.recipients()] == [True]
        with item.attachment(0) as attachment, attachment.embedded() as inner:
            assert set(inner.keys()) == set(CASES)
            return {key: read(Properties(inner.get, []), key) for key, (_, read, _) in CASES.items()}

    monkeypatch.setattr(msg if form == "msg" else pst, "convert", check)
    path = tmp_path / "file"
    path.write_bytes(msg_bytes(message) if form == "msg" else pst_bytes(Folder("Top", [message])))
    assert (read_msg(path) if form == "msg" else next(read_pst(path, ()))) == {key: case[2] for key, case in CASES.items()}


@pytest.mark.parametrize("data", [pack("<I", 2**31), pack("<II", 2, 12), pack("<III", 2, 13, 12) + b"ab", pack("<II", 1, 9)])
def test_damaged_multiple_values_are_rejected(data):
    with pytest.raises(ConversionError):
        Value(BINARY | MULTIPLE, data).elements()
