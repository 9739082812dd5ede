"""Detect the format of a mail file from its name and first bytes."""

from __future__ import annotations

import gzip
import os
import re
import zlib
from contextlib import suppress
from functools import partial

from pfspark.mail import lookalikes
from pfspark.mail.charsets import wide_mail_codec
from pfspark.mail.files import Kind, Source
from pfspark.mail.mbox import looks_like_mbox

# Signatures and filter reports can fill many kilobytes before the first common header.
_HEAD_BYTES = 64 * 1024
_TEXT_BYTES = 4 * 1024
_GZIP = b"\x1f\x8b"
_COMPOUND_FILE = b"\xd0\xcf\x11\xe0"
_ZIP = b"PK\x03\x04"
_GZIP_ERRORS = (gzip.BadGzipFile, EOFError, zlib.error)
_MAILBOX_NAME = re.compile(r"(mbox|.+\.(mbox|mbx|mbs))(\.gz)?", re.I | re.S)
# The suffixes of single messages, and the names that MH and Maildir give them.
_MESSAGE_NAME = re.compile(r".+\.(eml|msg|e?mail|mime|nws)|\d+|\d{9,}\..+", re.S)
# Office Open XML, OpenDocument, EPUB and iWork documents are zip files.
_ZIP_DOCUMENT_NAME = re.compile(r"\.((doc|dot|xls|xlt|ppt|pps|pot|vsd)[xmb]|o[dt][tspgf]|o?xps|epub|pages|numbers|key)\Z")
_ZIP_DOCUMENT_MEMBERS = (b"[Content_Types].xml", b"_rels/.rels", b"mimetypeapplication/")
_EMLX_LENGTH = re.compile(rb"\d{1,12} *\r?\n")
_ARCHIVES = {
    _GZIP: "nested gzip", _ZIP: "zip", b"BZh": "bzip2", b"\xfd7zXZ": "LZMA (.xz)", b"\x28\xb5\x2f\xfd": "Zstandard",
    b"7z\xbc\xaf": "7-Zip", b"Dovecot-LZ4": "Dovecot LZ4",
}  # fmt: skip
_ARCHIVE_SIGNATURES = tuple(_ARCHIVES)
AS_FILES = "To import documents, specify their directory with --as files"
EMPTY = f"not a mail file: it is empty. If it is a mailbox, add .mbox to its name. {AS_FILES}"


class UnknownFormatError(Exception):
    """A file is in no supported format. The message completes the sentence "The file is ..."."""


def has_mailbox_name(path: str) -> bool:
    """Return whether the name of a file declares it an mbox."""
    return bool(_MAILBOX_NAME.fullmatch(os.path.basename(path)))


def detect(path: str, *, is_message: bool = False, is_mailbox: bool = False) -> Source:
    """Describe a regular file as a source.

    Args:
        path: Absolute path of the file.
        is_message: Whether its location shows that it is one message, even if it does not look like one.
        is_mailbox: Whether its location shows that it is an mbox, so that any `From ` line can start it.

    Raises:
        OSError: If the file cannot be read.
        UnknownFormatError: If it is not mail.
    """
    descriptor = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC)
    try:
        size = os.fstat(descriptor).st_size
        length = _TEXT_BYTES if is_message else _HEAD_BYTES
        head = os.pread(descriptor, length, 0)
        if gzipped := head.startswith(_GZIP):
            head = _decompressed_head(descriptor, length)
    finally:
        os.close(descriptor)
    if is_message and not head.startswith(_ARCHIVE_SIGNATURES):
        return Source(path, Kind.EML, size, gzipped=gzipped)
    is_mailbox = is_mailbox or has_mailbox_name(path)
    kind = _kind(os.path.basename(path).lower().removesuffix(".gz"), head, is_mailbox=is_mailbox)
    if gzipped and not head and kind == Kind.MBOX and not is_mailbox:
        raise UnknownFormatError(EMPTY)
    if gzipped and kind in (Kind.PST, Kind.MSG):
        raise UnknownFormatError("an Outlook file inside a gzip file: unpack it first")
    return Source(path, kind, size, gzipped=gzipped)


def _decompressed_head(descriptor: int, length: int) -> bytes:
    try:
        with open(descriptor, "rb", closefd=False) as file, gzip.GzipFile(fileobj=file) as content:
            head = content.read(_TEXT_BYTES)
            with suppress(*_GZIP_ERRORS):  # The reader reports later damage, after the messages that precede it.
                while len(head) < length and (block := content.read1(length - len(head))):
                    head += block
            return head
    except _GZIP_ERRORS as error:
        raise UnknownFormatError(f"a damaged gzip file ({error}): copy or download it again") from error


def _kind(name: str, head: bytes, *, is_mailbox: bool) -> Kind:
    if head.startswith(b"!BDN"):
        return Kind.PST
    if head.startswith(_COMPOUND_FILE) and (name.endswith(".msg") or "__substg1.0_".encode("utf-16-le") in head):
        return Kind.MSG
    named_as_mail = is_mailbox or _MESSAGE_NAME.fullmatch(name)
    has_headers = lookalikes.has_common_header if named_as_mail else partial(lookalikes.is_message, name)
    if (length := _EMLX_LENGTH.match(head)) and (name.endswith(".emlx") or has_headers(head[length.end() :])):
        return Kind.EMLX
    named_eml = name.endswith(".eml")
    if not named_eml and (not head or (looks_like_mbox(head) if is_mailbox else lookalikes.is_mbox(name, head))):
        return Kind.MBOX
    if has_headers(head) or (named_eml and b"\0" not in head[:_TEXT_BYTES]):
        return Kind.EML
    raise UnknownFormatError(f"not a mail file: it begins with {head[:24]!r}{_conversion_hint(name, head)}. {AS_FILES}")


def _conversion_hint(name: str, head: bytes) -> str:
    """Return a suffix for the error message if the first bytes of a file show how to make it readable."""
    if b"\n" not in head and lookalikes.is_mbox(name, head.replace(b"\r", b"\n")):
        return ". Its lines end in CR: convert them to LF first"
    if looks_like_mbox(head):
        return ". No mail headers follow its first line: if it is a mailbox, add .mbox to its name"
    if lookalikes.has_common_header(head):
        return ". Its first lines only resemble mail headers: if it is mail, add .eml to its name"
    if head.startswith(_ZIP) and (_ZIP_DOCUMENT_NAME.search(name) or head.startswith(_ZIP_DOCUMENT_MEMBERS, 30)):
        return ""
    if codec := wide_mail_codec(head):
        return f". This is {codec[:6].upper()} text: if it is mail, save it as UTF-8 first"
    archive = (
        "tar" if head[257:262] == b"ustar" else next((kind for magic, kind in _ARCHIVES.items() if head.startswith(magic)), "")
    )
    return f". This is a {archive} file: unpack it first" if archive else ""
