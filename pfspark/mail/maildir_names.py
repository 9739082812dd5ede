"""The arrival time, flags and keywords in the names of a Maildir's files, in both directions."""

from __future__ import annotations

import hashlib
import logging
import os
import re
from collections.abc import Iterable, Mapping
from functools import lru_cache
from string import ascii_lowercase

from pfspark.mail.arrival import from_seconds
from pfspark.mail.charsets import decode_raw
from pfspark.mail.delivery import Delivery
from pfspark.mail.files import open_regular
from pfspark.mail.flag_headers import FORWARDED, distinct
from pfspark.mail.mime import MIB

logger = logging.getLogger(__name__)

KEYWORDS_FILE = "dovecot-keywords"
"""Defines the keywords that the letters a to z stand for in one folder."""

_FLAG_LETTERS = {"draft": "D", "flagged": "F", "answered": "R", "seen": "S"}
# Windows forbids colons in file names, so Maildir tools use other separators there.
_INFO = re.compile(r"[:;!\uf022\uf03a]2,([A-Za-z]*)(?:\.eml)?(?:\.gz)?\Z")
_SECONDS = re.compile(r"(\d{9,10})\.(?!eml(?:\.gz)?\Z)", re.A)
_DOWNLOADED = ",U="
"""mbsync and OfflineIMAP add the UID to a name, which starts with the time of the download."""
_EXPORTED = re.compile(r"\d{10}\.\d{10}_[0-9a-f]{16}\.pfspark,")
_KEYWORD_LINE = re.compile(rb"^(?:\xef\xbb\xbf)?(\d\d?)[ \t]+(\S[^\r\n]*)", re.M)
_NOT_IN_ATOM = re.compile(rb'[^!-~]|[(){%*"\\\]]|=(?=[0-9A-F]{2})')
_ESCAPE = re.compile(rb"=([0-9A-F]{2})")


def with_file_name(path: bytes, stated: Delivery) -> Delivery:
    """Combine what the headers of a message state with the name of its file, if that is a Maildir name."""
    directory, name = os.path.split(os.fsdecode(path))
    folder, part = os.path.split(directory)
    info = _INFO.search(name)
    if info is None and part not in ("cur", "new"):
        return stated
    seconds = None if _DOWNLOADED in name else _SECONDS.match(name)
    named_at = from_seconds(int(seconds[1])) if seconds else None
    if info is None:  # Thunderbird's variant of the format keeps the flags in the headers
        flags = frozenset[str]() if part == "new" and seconds else stated.flags
        return Delivery(stated.received_at or named_at, flags, stated.keywords)
    flags = frozenset(flag for flag, letter in _FLAG_LETTERS.items() if letter in info[1])
    keywords = [FORWARDED] if "P" in info[1] else []
    if numbers := [ascii_lowercase.index(letter) for letter in info[1] if letter.islower()]:
        defined = _defined_keywords(os.path.join(folder, KEYWORDS_FILE))
        keywords += [defined.get(number, f"unknown-{number}") for number in numbers]  # as Dovecot shows an undefined letter
    if _EXPORTED.match(name):
        return Delivery(named_at, flags, distinct(keywords))
    # Other names have the time at which the file was created, which is later than the arrival if the mail was migrated.
    return Delivery(stated.received_at or named_at, flags, distinct([*keywords, *stated.keywords]))


def _defined_keywords(path: str) -> Mapping[int, str]:
    try:
        status = os.lstat(path)
        return _read_keywords(path, (status.st_ino, status.st_mtime_ns, status.st_size))
    except OSError as error:
        logger.info("Could not read the keyword names in %r: %s", path, error)
        return {}


@lru_cache(maxsize=16)
def _read_keywords(path: str, _version: tuple[int, ...]) -> Mapping[int, str]:
    """Read a keywords file once per version, because a worker process can outlive an import."""
    with open_regular(path) as file:
        return {int(number): from_atom(name.rstrip()) for number, name in _KEYWORD_LINE.findall(file.read(MIB))}


def to_atom(keyword: str) -> bytes:
    """Return a keyword as an IMAP atom, with `=` and two hexadecimal digits for each byte that is not allowed."""
    return _NOT_IN_ATOM.sub(lambda found: b"=%02X" % found[0][0], keyword.encode(errors="backslashreplace"))


def from_atom(atom: bytes) -> str:
    """Reverse `to_atom`. A name that it cannot have produced stays unchanged."""
    keyword = _ESCAPE.sub(lambda found: bytes([int(found[1], 16)]), atom).decode(errors="replace")
    return keyword if to_atom(keyword) == atom else decode_raw(atom, "")


class FileNames:
    """The names for the messages of one exported folder."""

    def __init__(self) -> None:
        self._keywords: dict[bytes, tuple[int, bytes]] = {}

    def name(self, number: int, blocks: Iterable[bytes], delivery: Delivery) -> tuple[str, list[str]]:
        """Return a file name, and the keywords for which the folder has no letter left.

        Names sort by arrival time and then by `number`. The time is zero if it is unknown.
        """
        seconds = max(0, int(delivery.received_at.timestamp())) if delivery.received_at else 0
        keywords = {keyword: self._letter(keyword) for keyword in delivery.keywords if keyword}
        letters = "".join(sorted({*(_FLAG_LETTERS[flag] for flag in delivery.flags), *keywords.values()}))
        digest, size = hashlib.sha256(), 0  # the hash keeps names unique when several exports are merged
        for block in blocks:
            digest.update(block)
            size += len(block)
        name = f"{seconds:010d}.{number:010d}_{digest.hexdigest()[:16]}.pfspark,S={size}:2,{letters}"
        return name, [keyword for keyword, letter in keywords.items() if not letter]

    def keywords_file(self) -> bytes:
        """Return the content of `KEYWORDS_FILE` for the names so far."""
        return b"".join(b"%d %s\n" % entry for entry in self._keywords.values())

    def _letter(self, keyword: str) -> str:
        atom = to_atom(keyword)
        key = atom.lower()  # IMAP ignores the case of keywords
        if key not in self._keywords and len(self._keywords) == len(ascii_lowercase):
            return ""
        return ascii_lowercase[self._keywords.setdefault(key, (len(self._keywords), atom))[0]]
