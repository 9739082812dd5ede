"""Find the mail files and the folder hierarchy below the paths of an import."""

from __future__ import annotations

import json
import os
import re
import stat
from collections.abc import Container, Iterable, Mapping
from enum import Enum, auto
from typing import NamedTuple

from pfspark.errors import MailError, UsageError
from pfspark.mail import outlook
from pfspark.mail.detection import AS_FILES, EMPTY, UnknownFormatError, detect, has_mailbox_name
from pfspark.mail.files import Kind, Source
from pfspark.mail.folder_names import ALIAS_FILE, decode_imap, from_file_name, from_maildir_name

Folder = tuple[str, ...]

EXPECTED = "Specify an mbox, .eml, .emlx, .msg or .pst file, a Maildir, or a directory that contains such files."
_LINK = "a symbolic link. Links are not followed, so use the path of its target"
_DETACHED = "an attachment stored outside its message. Export the mailbox as mbox to include it"

_INDEX_FILE = re.compile(
    r"""\.DS_Store | \._.* | Thumbs\.db | desktop\.ini | \.directory
    | \.?dovecot[-.].* | \.?subscriptions | maildirfolder | maildirsize | courier(imap|pop3).*  # IMAP servers
    | \.uidvalidity | \.mbsyncstate.* | \.isyncuidmap\.db | \.mh_sequences  # mbsync, MH
    | .*\.msf | (msgFilterRules|popstate|rules|hostinfo)\.dat | (filter|junk)log\.html | feed(item)?s\.(json|rdf)  # Thunderbird
    | table_of_contents | (Info|\.mboxCache)\.plist | Envelope\ Index.*  # Apple Mail
    | \..*\.index(\.ids|\.sorted)? | .*\.(cmeta|ev-summary(-meta)?|ibex\.index(\.data)?) | folders\.db  # KMail, Evolution
    | \.type | \.size  # readpst""",
    re.I | re.X,
)
_INDEX_DIRECTORY = re.compile(r"\.imap|\.notmuch|courierimap(keywords|hieracl)|__MACOSX|.*\.mozmsgs")
_APPLE_BUNDLE = re.compile(r"(.+)\.(?:imap)?mbox", re.I | re.S)
_APPLE_STORAGE = re.compile(r"Data|Messages|\d|[0-9A-F]{8}(-[0-9A-F]{4}){3}-[0-9A-F]{12}")
_SUBFOLDERS = re.compile(r"(.+)\.sbd|\.(.+)\.directory", re.S)
_MAILBOX_SUFFIX = re.compile(r"(?<=.)(\.(mbox|mbx|mbs|txt|pst|ost))?(\.gz)?\Z", re.I)
# The indexes and subfolder directories that Thunderbird, Evolution, KMail and Dovecot keep beside a mailbox.
_MAILBOX_COMPANIONS = ("{}.msf", "{}.sbd", "{}.cmeta", "{}.ev-summary", ".{}.index", ".{}.directory", ".imap/{}")
_STANDARD_MAILBOX = re.compile(r"inbox|outbox|drafts|sent([ -](mail|items|messages))?|trash|junk|spam|unsent messages", re.I)
# Windows forbids colons in file names, so Maildir tools use other separators there.
_TRASHED = re.compile(r"[:;!\uf022\uf03a]2,[A-Za-z]*T[A-Za-z]*(\.eml|\.gz)?\Z")


class Discovery(NamedTuple):
    """The result of a search. Each file is in exactly one of `sources`, `ignored` and `unreadable`.

    Attributes:
        sources: The mail files, with one entry for each folder of a PST file.
        folders: Relative folders with unescaped names, parents first. Includes empty folders, but not the root.
        ignored: Paths of the index and settings files of mail programs, and of the hidden entries of a Maildir's `cur` and `new`.
        unreadable: Path and reason for everything else.
    """

    sources: list[Source]
    folders: list[Folder]
    ignored: list[str]
    unreadable: list[tuple[str, str]]


class _Role(Enum):
    """The kind of content in a directory."""

    PLAIN = auto()
    IMAP_NAMES = auto()
    APPLE_BUNDLE = auto()
    ATTACHMENTS = auto()
    CLIENT_DATA = auto()


class _Directory(NamedTuple):
    path: str
    folder: Folder
    role: _Role
    aliases: Mapping[str, str]
    hidden: bool = False


def discover(paths: Iterable[str | os.PathLike[str]]) -> Discovery:
    """Search files and directory trees for mail, without following links.

    Each path maps to the root folder. If several paths lead to one file, the first decides how it is read.

    Raises:
        UsageError: If one of the paths itself cannot be read.
        MailError: If one of the paths is neither mail nor a directory with mail files or folders.
    """
    named = [os.fspath(path) for path in paths]
    if not all(named):
        raise UsageError(f"The path is empty. {EXPECTED}")
    result = Discovery([], [], [], [])
    seen: set[str] = set()
    for path in dict.fromkeys(map(os.path.abspath, named)):
        search = _search(path)
        result.sources.extend(source for source in search.sources if source.path not in seen)
        result.folders.extend(search.folders)
        result.ignored.extend(search.ignored)
        result.unreadable.extend(search.unreadable)
        seen.update(source.path for source in search.sources)
    folders = {folder[: depth + 1] for folder in result.folders for depth in range(len(folder))}
    unreadable = {path: reason for path, reason in result.unreadable if path not in seen}
    ignored = [path for path in dict.fromkeys(result.ignored) if path not in seen and path not in unreadable]
    return Discovery(result.sources, sorted(folders), ignored, list(unreadable.items()))


def _search(path: str) -> _Search:
    search = _Search()
    try:
        mode = os.lstat(path).st_mode
        if _is_hidden_in_maildir(path):
            search.ignored.append(path)
        elif stat.S_ISDIR(mode):
            search.walk(path)
        elif stat.S_ISREG(mode):
            source = detect(path, is_mailbox=_has_companion(path))
            # A mail spool has no suffix, and is empty when there is no mail.
            if source.size or source.kind != Kind.MBOX or not os.path.splitext(path)[1] or _is_mailbox(path):
                search.add(source, ())
            else:
                search.unreadable.append((path, EMPTY))
        else:
            raise MailError(f"Path {path!r} is {_LINK if stat.S_ISLNK(mode) else 'not a regular file'}. {EXPECTED}")
    except UnknownFormatError as error:
        raise MailError(f"File {path!r} is {error}. {EXPECTED}") from error
    except OSError as error:
        raise UsageError(f"Path {path!r} cannot be read: {error.strerror}. {EXPECTED}") from error
    except ValueError as error:
        raise UsageError(f"Invalid path {path!r}: {error}. {EXPECTED}") from error
    return search


class _Search:
    """The search results for one input path."""

    def __init__(self) -> None:
        self.sources: list[Source] = []
        self.folders: set[Folder] = set()
        self.ignored: list[str] = []
        self.unreadable: list[tuple[str, str]] = []

    def add(self, source: Source, folder: Folder) -> None:
        for member in outlook.pst_folders(source.path) if source.kind == Kind.PST else [()]:
            self.sources.append(source._replace(folder=folder + member, member=member))
            self.folders.add(folder + member)

    def walk(self, root: str) -> None:
        entries = _entries(root)
        role = _Role.IMAP_NAMES if "ImapMail" in root.split(os.sep) else _Role.PLAIN
        if _APPLE_BUNDLE.fullmatch(os.path.basename(root)) and _is_apple_store(root):
            role = _Role.APPLE_BUNDLE
        pending = self._visit(_Directory(root, (), role, {}), entries)[::-1]
        while pending:
            directory = pending.pop()
            pending += self._visit(directory, self._list(directory.path))[::-1]
        if not self.folders:
            examples = "".join(f" {path!r}: {why.removesuffix(AS_FILES).rstrip('. ')}." for path, why in self.unreadable[:3])
            raise MailError(
                f"Directory {root!r} contains no .eml files (entries found: {len(entries)}) and no other readable mail."
                f"{examples} {EXPECTED} {AS_FILES}."
            )

    def _list(self, path: str) -> list[os.DirEntry[str]]:
        try:
            return _entries(path)
        except OSError as error:
            self.unreadable.append((path, f"unreadable directory: {error.strerror}"))
            return []

    def _without_hidden(self, entries: list[os.DirEntry[str]]) -> list[os.DirEntry[str]]:
        hidden = {entry.path for entry in entries if _is_hidden_in_maildir(entry.path)}
        self.ignored += sorted(hidden)
        return [entry for entry in entries if entry.path not in hidden]

    def _visit(self, directory: _Directory, entries: list[os.DirEntry[str]]) -> list[_Directory]:
        """Classify the files of a directory and return its subdirectories."""
        entries = self._without_hidden(entries)
        children = {entry.name: entry for entry in entries if entry.is_dir(follow_symlinks=False)}
        files = {entry.name: entry for entry in entries if entry.name not in children}
        if ALIAS_FILE in files and files[ALIAS_FILE].is_file(follow_symlinks=False):
            directory = directory._replace(aliases=self._read_aliases(files.pop(ALIAS_FILE).path))
        is_profile = "prefs.js" in files and ("Mail" in children or "ImapMail" in children)
        nested: list[_Directory] = []
        if is_profile:
            accounts = {"Mail": _Role.PLAIN, "ImapMail": _Role.IMAP_NAMES}
            nested = [
                directory._replace(path=children.pop(name).path, role=accounts[name]) for name in accounts if name in children
            ]
            directory = directory._replace(role=_Role.CLIENT_DATA)
        elif _is_maildir(directory.path):
            directory = directory._replace(role=_Role.IMAP_NAMES)
            nested = self._visit_maildir(directory, [children.pop(name) for name in ("cur", "new", "tmp") if name in children])
        problems, first, is_new = len(self.unreadable), len(self.sources), directory.folder not in self.folders
        for entry in files.values():
            self._visit_file(directory, entry, files)
        if is_new and directory.folder:
            self._reject_empty_messages(directory.folder, first)
        # A directory of other documents is not a mail folder, but an empty one is.
        is_mail_folder = not children and len(self.unreadable) == problems and not directory.hidden
        if is_mail_folder and directory.folder and directory.role not in (_Role.CLIENT_DATA, _Role.ATTACHMENTS):
            self.folders.add(directory.folder)
        return nested + [_subdirectory(directory, entry) for entry in children.values()]

    def _reject_empty_messages(self, folder: Folder, first: int) -> None:
        """List the sources from index `first` on if all are empty messages, which would otherwise create the folder."""
        if all(source.kind == Kind.EML and not source.size for source in self.sources[first:]):
            self.unreadable += [(source.path, "not a mail file: it is empty") for source in self.sources[first:]]
            del self.sources[first:]
            self.folders.discard(folder)

    def _visit_maildir(self, directory: _Directory, parts: list[os.DirEntry[str]]) -> list[_Directory]:
        self.folders.add(directory.folder)
        nested = []
        entries = [(part, entry) for part in parts for entry in self._without_hidden(self._list(part.path))]
        for part, entry in sorted(entries, key=lambda pair: os.fsencode(pair[1].name)):
            if entry.is_dir(follow_symlinks=False):
                nested.append(_subdirectory(directory, entry))
            elif part.name == "tmp" and not _INDEX_FILE.fullmatch(entry.name):
                self.unreadable.append((entry.path, "an unfinished Maildir delivery. If it is complete, move it from tmp to new"))
            elif source := self._detect(directory, entry, is_message=True):
                self.add(source._replace(deleted=bool(_TRASHED.search(entry.name))), directory.folder)
        return nested

    def _visit_file(self, directory: _Directory, entry: os.DirEntry[str], siblings: Container[str]) -> None:
        name = entry.name
        stem, suffix = os.path.splitext(name.lower())
        if suffix in (".wdseml", ".mozeml") and directory.role == _Role.CLIENT_DATA:  # Excerpts for desktop search.
            self.ignored.append(entry.path)
        elif directory.role == _Role.ATTACHMENTS or suffix == ".emlxpart":
            self.unreadable.append((entry.path, _DETACHED))
        elif suffix == ".msg" and stem.isdigit() and f"{stem}.eml" in siblings:
            self.unreadable.append((entry.path, f"taken for readpst's copy of {stem}.eml. If it differs, import it by name"))
        elif source := self._detect(directory, entry, is_message=suffix == ".eml", has_index=f"{name}.msf" in siblings):
            try:
                self.add(source, _folder_of(source, directory, siblings))
            except MailError as error:
                self.unreadable.append((entry.path, str(error)))
        elif suffix == ".msf" and not name.startswith(".") and directory.role != _Role.CLIENT_DATA:
            # Thunderbird keeps only the index of a folder without downloaded mail.
            self.folders.add(_subfolder(directory, name[: -len(suffix)]))

    def _detect(
        self, directory: _Directory, entry: os.DirEntry[str], *, is_message: bool, has_index: bool = False
    ) -> Source | None:
        """Return the mail source that a directory entry is, by its content. Otherwise record it as unreadable or ignored.

        Args:
            directory: The directory that has the entry.
            entry: The file.
            is_message: Whether its place suggests a single message.
            has_index: Whether a mail client keeps an index for it, which makes it a mailbox.
        """
        # Check the content before the name, because a mailbox can have the name of an index file.
        is_index = not has_index and (directory.role == _Role.CLIENT_DATA or bool(_INDEX_FILE.fullmatch(entry.name)))
        is_unusual = is_index or entry.name.startswith(".")
        if not entry.is_file(follow_symlinks=False):
            self.unreadable.append((entry.path, _LINK if entry.is_symlink() else "not a regular file"))
            return None
        try:
            source = detect(entry.path, is_message=is_message and not is_unusual, is_mailbox=has_index)
        except OSError as error:
            self.unreadable.append((entry.path, f"unreadable: {error.strerror}"))
            return None
        except UnknownFormatError as error:
            reason = str(error)
        else:
            if source.size or has_index:
                return source
            if not is_unusual and (is_message or _is_mailbox(entry.path)):
                return source
            reason = EMPTY
        if is_index:
            self.ignored.append(entry.path)
        else:
            self.unreadable.append((entry.path, reason))
        return None

    def _read_aliases(self, path: str) -> Mapping[str, str]:
        try:
            with open(path, "rb") as file:
                aliases = json.load(file)
        except (OSError, ValueError, RecursionError):
            aliases = None
        if isinstance(aliases, dict) and all(isinstance(name, str) for name in aliases.values()):
            self.ignored.append(path)
            return aliases
        self.unreadable.append((path, "an unreadable list of folder names. The directory names are used instead"))
        return {}


def _entries(path: str) -> list[os.DirEntry[str]]:
    with os.scandir(path) as entries:
        return sorted(entries, key=lambda entry: os.fsencode(entry.name))


def _is_mailbox(path: str) -> bool:
    """Return whether the name or the neighbors of a file show that it is an mbox. An empty file has no other evidence."""
    return has_mailbox_name(path) or bool(_STANDARD_MAILBOX.fullmatch(os.path.basename(path))) or _has_companion(path)


def _has_companion(path: str) -> bool:
    directory, name = os.path.split(path)
    return any(os.path.lexists(os.path.join(directory, companion.format(name))) for companion in _MAILBOX_COMPANIONS)


def _is_maildir(path: str) -> bool:
    """Recognize a Maildir even if a copy dropped its empty directories, but not an ordinary folder named `new`."""
    if os.path.isdir(os.path.join(path, "cur")):
        return True
    try:
        names = [name for name in os.listdir(os.path.join(path, "new")) if not name.startswith(".")]
        if {name for name in os.listdir(path) if not name.startswith(".")} <= {"new", "tmp"}:
            return "mbox" not in names
    except OSError:  # The walk reports directories that exist but cannot be read.
        return False
    return any(re.match(r"\d+\.(?!(emlx?|msg|mbox)\Z)", name, re.I) for name in names)


def _is_hidden_in_maildir(path: str) -> bool:
    """Return whether a name in `cur` or `new` starts with a dot. rsync and Syncthing give such names to unfinished copies."""
    directory, name = os.path.split(path)
    maildir, part = os.path.split(directory)
    return name.startswith(".") and part in ("cur", "new") and _is_maildir(maildir)


def _is_apple_store(bundle: str) -> bool:
    """Return whether a `.mbox` directory belongs to Apple Mail.

    Other programs use that suffix too, and in their directories `Data` and `Attachments` are ordinary folders.
    """
    return any(name == "Info.plist" or name.endswith(".emlx") for _, _, names in os.walk(bundle) for name in names)


def _subdirectory(parent: _Directory, entry: os.DirEntry[str]) -> _Directory:
    name = entry.name
    child = parent._replace(path=entry.path)
    if parent.role == _Role.ATTACHMENTS or (parent.role == _Role.APPLE_BUNDLE and _APPLE_STORAGE.fullmatch(name)):
        return child
    if parent.role == _Role.APPLE_BUNDLE and name == "Attachments":
        return child._replace(role=_Role.ATTACHMENTS)
    if _is_maildir(entry.path):
        levels = [level for level in name.split(".") if level] if name.startswith(".") else [name]
        names = (from_maildir_name(_text(level)) for level in levels or [name])
        return child._replace(folder=(*parent.folder, *(parent.aliases.get(level, level) for level in names)))
    if match := _SUBFOLDERS.fullmatch(name):
        return child._replace(folder=_subfolder(parent, match[1] or match[2]))
    if match := _APPLE_BUNDLE.fullmatch(name):
        role = _Role.APPLE_BUNDLE if _is_apple_store(entry.path) else parent.role
        return child._replace(folder=_subfolder(parent, match[1]), role=role)
    if _INDEX_DIRECTORY.fullmatch(name) or (name == "MailData" and re.fullmatch(r"V\d+", os.path.basename(parent.path))):
        child = child._replace(role=_Role.CLIENT_DATA)
    return child._replace(folder=_subfolder(parent, name), hidden=parent.hidden or name.startswith("."))


def _folder_of(source: Source, directory: _Directory, siblings: Container[str]) -> Folder:
    """Return the destination folder of a file's messages.

    An mbox or PST file becomes a subfolder, unless its name shows that it holds the messages of the directory itself.
    """
    if source.kind not in (Kind.MBOX, Kind.PST):
        return directory.folder
    name = os.path.basename(source.path)
    if f"{name}.msf" in siblings:
        return _subfolder(directory, name)
    # MH and readpst number their message files from 1, and these can begin with an mbox separator.
    if name in ("mbox", "mbox.gz") or (name.isdigit() and "1" in siblings):
        return directory.folder
    return _subfolder(directory, _MAILBOX_SUFFIX.sub("", name))


def _subfolder(parent: _Directory, file_name: str) -> Folder:
    name = (decode_imap if parent.role == _Role.IMAP_NAMES else from_file_name)(_text(file_name))
    return (*parent.folder, parent.aliases.get(name, name))


def _text(file_name: str) -> str:
    """Decode a file name as UTF-8, or else as Latin-1, which keeps distinct names distinct."""
    raw = os.fsencode(file_name)
    try:
        return raw.decode()
    except UnicodeDecodeError:
        return raw.decode("latin-1")
