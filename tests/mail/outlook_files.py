"""Minimal writers of MSG and Unicode PST files, with only the structures that readers need."""

from __future__ import annotations

import zlib
from dataclasses import dataclass, field
from datetime import UTC, datetime
from itertools import accumulate, count
from struct import pack, pack_into
from uuid import UUID

from pfspark.mail.outlook.items import (
    BINARY,
    BOOLEAN,
    DOUBLE,
    FIXED_SIZES,
    GUID,
    INTEGER,
    MULTIPLE,
    STRING8,
    TIME,
    UNICODE,
    Named,
    Tag,
    Value,
)
from pfspark.mail.outlook.names import MAPI, PUBLIC_STRINGS

END, FREE, FAT = 0xFFFFFFFE, 0xFFFFFFFF, 0xFFFFFFFD
OBJECT, ROW_ID = 0xD, 0x67F2


@dataclass
class Message:
    """Property sets are dictionaries by tag or `Named`. An attachment is a property set or a message.

    A value is a str, int, bool, float, bytes, UUID, datetime, a list of one of these, or a `Value` of any other type.
    An attached message's `attached_as` holds further properties of its attachment.
    """

    properties: dict
    recipients: list[dict] = field(default_factory=list)
    attachments: list[dict | Message] = field(default_factory=list)
    attached_as: dict = field(default_factory=dict)
    pst_id: int | None = None


@dataclass
class Folder:
    name: str
    messages: list[Message] = field(default_factory=list)
    folders: list[Folder] = field(default_factory=list)


def crc(data: bytes) -> int:
    return zlib.crc32(data, 0xFFFFFFFF) ^ 0xFFFFFFFF


def _encode(value: object) -> Value:
    match value:
        case str():
            return Value(UNICODE, value.encode("utf-16-le"))
        case bool():
            return Value(BOOLEAN, bytes([value]))
        case int():
            return Value(INTEGER, pack("<i" if value < 0 else "<I", value))
        case float():
            return Value(DOUBLE, pack("<d", value))
        case UUID():
            return Value(GUID, value.bytes_le)
        case list():
            return Value.multiple(_encode(value[0]).type if value else UNICODE, [_encode(element).data for element in value])
        case bytes():
            return Value(BINARY, value)
        case datetime():
            return Value(TIME, pack("<Q", int((value - datetime(1601, 1, 1, tzinfo=UTC)).total_seconds()) * 10**7))
    return value


def _chunks(values, size: int) -> list:
    return [values[start : start + size] for start in range(0, len(values), size)]


class _Names:
    """Assigns identifiers to named properties."""

    def __init__(self) -> None:
        self.ids = {}

    def resolve(self, properties: dict) -> dict:
        return {
            self.ids.setdefault(key, 0x8000 + len(self.ids)) if isinstance(key, Named) else key: value
            for key, value in properties.items()
        }

    def table(self) -> dict:
        sets = list(dict.fromkeys([None, MAPI, PUBLIC_STRINGS, *(key.set for key in self.ids)]))
        entries = strings = b""
        for index, (guid, name) in enumerate(self.ids):
            is_string = isinstance(name, str)
            entries += pack("<IHH", len(strings) if is_string else name, 2 * sets.index(guid) + is_string, index)
            if is_string:
                data = name.encode("utf-16-le")
                strings += pack("<I", len(data)) + data + bytes(-len(data) % 4)
        # libpff rejects an empty part, so each has an unused element.
        return {2: b"".join(guid.bytes_le for guid in sets[3:]) + bytes(16), 3: entries, 4: strings + bytes(4)}


def msg_bytes(message: Message) -> bytes:
    return compound_file(msg_streams(message))


def msg_streams(message: Message) -> dict:
    names = _Names()
    root = _message_storage(message, 32, names)
    if names.ids:
        root["__nameid_version1.0"] = {f"__substg1.0_{tag:04X}0102": data for tag, data in names.table().items()}
    return root


def _storage(properties: dict, names: _Names, header: bytes = bytes(8)) -> dict:
    streams, table = {}, header
    for tag, value in names.resolve(properties).items():
        kind, data = _encode(value)
        name = f"__substg1.0_{tag:04X}{kind:04X}"
        if (terminator := {UNICODE: bytes(2), STRING8: bytes(1), BINARY: b""}.get(kind ^ MULTIPLE)) is not None:
            elements = [element.data + terminator for element in Value(kind, data).elements()]
            streams |= {f"{name}-{index:08X}": element for index, element in enumerate(elements)}
            data = b"".join(pack("<I" if terminator else "<Q", len(element)) for element in elements)
        if FIXED_SIZES.get(kind, 16) > 8:
            streams[name], data = data, pack("<I", len(data))
        table += pack("<HHI8s", kind, tag, 6, data)
    return {**streams, "__properties_version1.0": table}


def _message_storage(message: Message, header_size: int, names: _Names) -> dict:
    counts = len(message.recipients), len(message.attachments)
    storage = _storage(message.properties, names, pack("<8x4I", *counts, *counts).ljust(header_size, b"\0"))
    for index, recipient in enumerate(message.recipients):
        storage[f"__recip_version1.0_#{index:08X}"] = _storage(recipient, names)
    for index, attachment in enumerate(message.attachments):
        if isinstance(attachment, Message):
            streams = _storage({Tag.ATTACHMENT_METHOD: 5, **attachment.attached_as}, names)
            streams["__substg1.0_3701000D"] = _message_storage(attachment, 24, names)
        else:
            streams = _storage(attachment, names)
        storage[f"__attach_version1.0_#{index:08X}"] = streams
    return storage


class _Sectors:
    def __init__(self, size: int) -> None:
        self.size, self.data, self.links = size, b"", []

    def add(self, data: bytes) -> int:
        if not data:
            return END
        first, chunks = len(self.links), _chunks(data, self.size)
        self.links += [*range(first + 1, first + len(chunks)), END]
        self.data += data.ljust(len(chunks) * self.size, b"\0")
        return first

    def table(self) -> bytes:
        return pack(f"<{len(self.links)}I", *self.links) + pack("<I", FREE) * (-len(self.links) % 128)


def compound_file(root: dict) -> bytes:
    """Serialize nested dictionaries of streams."""
    large, small, entries = _Sectors(512), _Sectors(64), [b""]

    def entry(name: str, kind: int, sibling: int, child: int, start: int = 0, size: int = 0) -> bytes:
        return pack("<64sHBB3I36xIQ", name.encode("utf-16-le"), 2 * len(name) + 2, kind, 1, FREE, sibling, child, start, size)

    def add(storage: dict) -> int:
        sibling = FREE
        for name, content in storage.items():
            if isinstance(content, dict):
                entries.append(entry(name, 1, sibling, add(content)))
            else:
                start = (small if len(content) < 4096 else large).add(content)
                entries.append(entry(name, 2, sibling, FREE, start, len(content)))
            sibling = len(entries) - 1
        return sibling

    entries[0] = entry("Root Entry", 5, FREE, add(root), large.add(small.data), len(small.data))
    directory, small_table = large.add(b"".join(entries)), large.add(small.table())
    tables = range(len(large.links), len(large.links) + len(_chunks(large.links, 127)))
    large.links += [FAT] * len(tables)
    header = pack("<8s16x5H10x", bytes.fromhex("d0cf11e0a1b11ae1"), 0x3E, 3, 0xFFFE, 9, 6)
    header += pack("<8I", len(tables), directory, 0, 4096, small_table, len(small.table()) // 512, END, 0)
    return (header + pack(f"<{len(tables)}I", *tables)).ljust(512, b"\xff") + large.data + large.table()


def pst_bytes(top: Folder, *hidden: Folder) -> bytes:
    writer = _Pst()
    top_id, *_ = writer.folder(Folder("", folders=[top, *hidden]), 0x122, 0x122)
    writer.nodes.append((0x21, *writer.properties({Tag.TOP_FOLDER: pack("<20xI", top_id)}, []), 0))
    if writer.names.ids:
        writer.nodes.append((0x61, *writer.properties(writer.names.table(), []), 0))
    return writer.finish()


class _Pst:
    def __init__(self) -> None:
        self.data = bytearray(0x4800)
        self.blocks, self.nodes = [], []
        self.ids, self.names = count(0x8000, 32), _Names()

    def block(self, data: bytes, *, internal: bool = False) -> int:
        if len(data) > 8176:
            ids = [self.block(chunk) for chunk in _chunks(data, 8176)]
            return self.block(pack(f"<BBHI{len(ids)}Q", 1, 1, len(ids), len(data), *ids), internal=True)
        block_id = next(self.ids) | 2 * internal
        self.blocks.append((block_id, len(self.data), len(data), 2))
        self.data += data + bytes(-(len(data) + 16) % 64) + pack("<HHIQ", len(data), 0, crc(data), block_id)
        return block_id

    def heap(self, kind: int, values: list[bytes]) -> int:
        offsets = list(accumulate(map(len, values), initial=12))
        page_map = pack(f"<HH{len(offsets)}H", len(values), 0, *offsets)
        return self.block(pack("<HBBI4x", offsets[-1], 0xEC, kind, 32) + b"".join(values) + page_map)

    def cell(self, value: object, heap: list[bytes], subnodes: list) -> bytes:
        kind, data = _encode(value)
        if FIXED_SIZES.get(kind, 8) <= 4 or not data:
            return data.ljust(4, b"\0")
        if len(data) > 1000:
            subnodes.append((next(self.ids) | 0x1F, self.block(data), 0))
            return pack("<I", subnodes[-1][0])
        heap.append(data)
        return pack("<I", 32 * len(heap))

    def properties(self, properties: dict, subnodes: list) -> tuple[int, int]:
        heap = [pack("<4BI", 0xB5, 2, 6, 0, 64), b""]
        for tag, value in sorted(self.names.resolve(properties).items()):
            heap[1] += pack("<HH", tag, _encode(value).type) + self.cell(value, heap, subnodes)
        index = pack("<BBH4x", 2, 0, len(subnodes)) + b"".join(pack("<3Q", *node) for node in sorted(subnodes))
        return self.heap(0xBC, heap), self.block(index, internal=True) if subnodes else 0

    def table(self, rows: list[dict]) -> int:
        """Write rows that have the same tags, at most eight."""
        rows = [self.names.resolve(row) for row in rows]
        width = 4 * len(rows[0])
        header = pack("<BB4H3I", 0x7C, len(rows[0]), width, width, width, width + 1, 64, 128, 0)
        for column, (tag, value) in enumerate(rows[0].items()):
            kind = _encode(value).type
            size = FIXED_SIZES.get(kind, 4)
            header += pack("<HHHBB", kind, tag, 4 * column, min(size, 4), column)
        heap = [header, pack("<4BI", 0xB5, 4, 4, 0, 96), b"", b""]
        for index, row in enumerate(rows):
            heap[2] += pack("<II", row[ROW_ID], index)
            heap[3] += b"".join(self.cell(row[tag], heap, []) for tag in rows[0]) + b"\xff"
        return self.heap(0x7C, heap)

    def attachment(self, attachment: dict | Message) -> tuple[int, int]:
        if isinstance(attachment, dict):
            return self.properties(attachment, [])
        inner = attachment.pst_id or next(self.ids) | 4
        properties = {Tag.ATTACHMENT_METHOD: 5, Tag.ATTACHMENT_DATA: Value(OBJECT, pack("<II", inner, 0))}
        return self.properties({**properties, **attachment.attached_as}, [(inner, *self.message(attachment))])

    def message(self, message: Message) -> tuple[int, int]:
        subnodes = [(next(self.ids) | 5, *self.attachment(attachment)) for attachment in message.attachments]
        if subnodes:
            subnodes.append((0x671, self.table([{ROW_ID: node[0]} for node in subnodes]), 0))
        if message.recipients:
            subnodes.append((0x692, self.table([{ROW_ID: n, **row} for n, row in enumerate(message.recipients)]), 0))
        return self.properties(message.properties, subnodes)

    def folder(self, folder: Folder, node: int, parent: int) -> list[int]:
        properties = {Tag.DISPLAY_NAME: folder.name, Tag.CONTENT_COUNT: len(folder.messages)}
        self.nodes.append((node, *self.properties(properties, []), parent))
        children = {next(self.ids) | 2: child for child in folder.folders}
        messages = {message.pst_id or next(self.ids) | 4: message for message in folder.messages}
        for child_id, child in children.items():
            self.folder(child, child_id, node)
        self.nodes += [(message_id, *self.message(message), node) for message_id, message in messages.items()]
        for table_id, ids in (node + 11, children), (node + 12, messages):
            if ids:
                self.nodes.append((table_id, self.table([{ROW_ID: row} for row in ids]), 0, 0))
        return list(children)

    def tree(self, kind: int, entries: list[bytes], level: int = 0) -> bytes:
        size, pages = len(entries[0]), []
        self.data += bytes(-len(self.data) % 512)
        for chunk in _chunks(entries, 488 // size):
            page_id, page = next(self.ids), pack("<488s4B4x", b"".join(chunk), len(chunk), 488 // size, size, level)
            pages.append(chunk[0][:8] + pack("<QQ", page_id, len(self.data)))
            self.data += page + pack("<BBHIQ", kind, kind, 0, crc(page), page_id)
        return pages[0][8:] if len(pages) == 1 else self.tree(kind, pages, level + 1)

    def finish(self) -> bytes:
        nodes = self.tree(0x81, [pack("<4Q", *node) for node in sorted(self.nodes)])
        blocks = self.tree(0x80, [pack("<QQHH4x", *block) for block in self.blocks])
        pack_into("<4s4x2sHHBB", self.data, 0, b"!BDN", b"SM", 23, 19, 1, 1)
        pack_into("<Q24x16s16s", self.data, 184, len(self.data), nodes, blocks)
        self.data[512] = 0x80
        pack_into("<I", self.data, 4, crc(self.data[8:479]))
        pack_into("<I", self.data, 524, crc(self.data[8:524]))
        return bytes(self.data)
