"""Detect the format of a mail file from its name and first bytes."""

from __future__ import annotations

import codecs
import gzip
import os
import re
import zlib

from pfspark.mail.files import Kind, Source
from pfspark.mail.mbox import looks_like_mbox

# Signatures and filter reports can fill many kilobytes before the first common header.
_HEAD_BYTES = 64 * 1024
_TEXT_BYTES = 4 * 1024
_GZIP = b"\x1f\x8b"
_COMPOUND_FILE = b"\xd0\xcf\x11\xe0"
_HEADER_LINE = re.compile(rb"[!-9;-~]{1,200}:|>From ")
_COMMON_HEADER = re.compile(rb"^(from|to|date|subject|received|return-path|message-id|mime-version):", re.I | re.M)
_EMLX_LENGTH = re.compile(rb"\d{1,12} *\r?\n")
_ARCHIVES = {
    _GZIP: "nested gzip", b"PK\x03\x04": "zip", b"BZh": "bzip2", b"\xfd7zXZ": "LZMA (.xz)", b"\x28\xb5\x2f\xfd": "Zstandard",
    b"7z\xbc\xaf": "7-Zip", b"Dovecot-LZ4": "Dovecot LZ4",
}  # fmt: skip
_ARCHIVE_SIGNATURES = tuple(_ARCHIVES)
AS_FILES = "To import documents, specify their directory with --as files"


class UnknownFormatError(Exception):
    """A file is in no supported format. The message completes the sentence "The file is ..."."""


def detect(path: str, *, is_message: bool = False) -> Source:
    """Describe a regular file as a source.

    Args:
        path: Absolute path of the file.
        is_message: Whether its location shows that it is one message, even if it does not look like one.

    Raises:
        OSError: If the file cannot be read.
        UnknownFormatError: If it is not mail.
    """
    descriptor = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC)
    try:
        size = os.fstat(descriptor).st_size
        head = os.pread(descriptor, _TEXT_BYTES if is_message else _HEAD_BYTES, 0)
        if gzipped := head.startswith(_GZIP):
            head = _decompressed_head(descriptor)
    finally:
        os.close(descriptor)
    if is_message and not head.startswith(_ARCHIVE_SIGNATURES):
        return Source(path, Kind.EML, size, gzipped=gzipped)
    kind = _kind(path.lower().removesuffix(".gz"), head)
    if gzipped and kind in (Kind.PST, Kind.MSG):
        raise UnknownFormatError("an Outlook file inside a gzip file: unpack it first")
    return Source(path, kind, size, gzipped=gzipped)


def _decompressed_head(descriptor: int) -> bytes:
    try:
        with open(descriptor, "rb", closefd=False) as file, gzip.GzipFile(fileobj=file) as content:
            return content.read(_TEXT_BYTES)
    except (gzip.BadGzipFile, EOFError, zlib.error) as error:
        raise UnknownFormatError(f"a damaged gzip file ({error}): copy or download it again") from error


def _kind(name: str, head: bytes) -> Kind:
    if head.startswith(b"!BDN"):
        return Kind.PST
    if head.startswith(_COMPOUND_FILE) and (name.endswith(".msg") or "__substg1.0_".encode("utf-16-le") in head):
        return Kind.MSG
    if (length := _EMLX_LENGTH.match(head)) and (name.endswith(".emlx") or _has_headers(head[length.end() :])):
        return Kind.EMLX
    named_eml = name.endswith(".eml")
    if not named_eml and (not head or looks_like_mbox(head)):
        return Kind.MBOX
    if _has_headers(head) or (named_eml and b"\0" not in head[:_TEXT_BYTES]):
        return Kind.EML
    raise UnknownFormatError(f"not a mail file: it begins with {head[:24]!r}{_conversion_hint(head)}. {AS_FILES}")


def _has_headers(head: bytes) -> bool:
    text = head.removeprefix(codecs.BOM_UTF8)
    return bool(_HEADER_LINE.match(text) and _COMMON_HEADER.search(text))


def _conversion_hint(head: bytes) -> str:
    """Return a suffix for the error message if the first bytes of a file show how to make it readable."""
    if head.startswith(b"From ") and b"\r" in head and b"\n" not in head:
        return ". Its lines end in CR: convert them to LF first"
    if head.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        return ". This is UTF-16 text: if it is mail, save it as UTF-8 first"
    archive = (
        "tar" if head[257:262] == b"ustar" else next((name for magic, name in _ARCHIVES.items() if head.startswith(magic)), "")
    )
    return f". This is a {archive} file: unpack it first" if archive else ""
