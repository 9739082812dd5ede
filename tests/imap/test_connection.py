"""URLs, credentials, TLS and the commands sent to a real server. None of these tests needs Spark."""

from __future__ import annotations

import logging
import socket
import ssl
import subprocess
from contextlib import closing
from datetime import UTC, datetime

import pytest
from hypothesis import given, seed
from hypothesis import strategies as st

from pfspark import cli
from pfspark.errors import ImapError, ImapRefusedError, ImapUnavailableError
from pfspark.model.paths import escape_name
from pfspark.sync.control.exclusion import exclusive
from pfspark.sync.imap import connection, login
from pfspark.sync.imap.endpoint import Endpoint, Secret, tls_context
from pfspark.sync.imap.messages import Outgoing
from pfspark.sync.imap.names import Names
from tests.support import imap_server
from tests.support.syncs import cut_every, mail, subjects

SECRET = 'wr"ong-sécret'


def connect(url, ca_file=None):
    secret, tls = Secret.from_environment(), tls_context(ca_file)
    return closing(connection.Connection(Endpoint.parse(url), secret, tls, prefers_tls=bool(ca_file)))


@pytest.fixture
def refused(lake, tmp_path, capsys, caplog):
    """Run a sync that must fail without changing the lake or showing the secret. Return its exit code and message."""

    def files():
        return {path: path.stat().st_size for path in (tmp_path / "lake").rglob("*") if path.is_file()}

    def run(url, *args):
        before = files()
        with caplog.at_level(logging.DEBUG):
            code = cli.run(["sync", url, "--store", "A", "--folder", "/Shared", "--lake", lake._context.where, *args])
        output = capsys.readouterr()
        assert files() == before
        assert not any(part in output.out + output.err + caplog.text for part in ("ong-s", imap_server.PASSWORD))
        return code, " ".join(output.err.split())

    return run


@pytest.mark.parametrize(
    ("url", "cause"),
    [
        ("imaps://ann:wrong-secret@127.0.0.1:1/Public", "contains a password"),
        ("imaps://ann:wrong-secret/x@127.0.0.1:1/Public", "malformed"),
        ("ann:wrong-secret@127.0.0.1:1/Public", "does not start with"),
        ("imap://127.0.0.1:1/Public", "no user"),
        ("imap://ann@127.0.0.1:1/", "no mailbox"),
        ("imap://ann@127.0.0.1:1/Public?password=wrong-secret", "%3F"),
        ("imap://ann@127.0.0.1:1/a%0D%0Ab", "control character"),
    ],
)
def test_invalid_url_is_a_usage_error(refused, url, cause):
    code, message = refused(url)
    assert code == 2 and cause in message


@pytest.mark.integration
def test_invalid_arguments_are_usage_errors(refused, server, monkeypatch, tmp_path):
    for args, cause in (
        (("--folder", "/Other"), "Unknown folder"),
        (("--direction", "up"), "Use send, receive or both"),
        (("--max-delete", "-1"), "Use 0 or more"),
        (("--delete-folders",), "Add --delete"),
        (("--watch", "--dry-run"), "A dry run makes one pass"),
        (("--no-rounds",), "Add --watch"),
        (("--ca-file", str(tmp_path / "none")), "Cannot read the CA file"),
    ):
        code, message = refused(server.url, *args)
        assert code == 2 and cause in message
    monkeypatch.delenv("PFSPARK_IMAP_PASSWORD")
    code, message = refused(server.url)
    assert code == 2 and "Set PFSPARK_IMAP_PASSWORD" in message
    assert "Login" not in server.log


@pytest.mark.parametrize("variable", ["PFSPARK_IMAP_PASSWORD", "PFSPARK_IMAP_TOKEN"])
@pytest.mark.integration
def test_wrong_secret_is_reported_but_not_shown(refused, server, monkeypatch, variable):
    monkeypatch.delenv("PFSPARK_IMAP_PASSWORD")
    monkeypatch.setenv(variable, SECRET)
    code, message = refused(server.url)
    assert code == 1 and f"Login as ann@127.0.0.1:{server.port} failed" in message and variable in message
    assert Secret(SECRET, False).removed_from(f"{SECRET} {SECRET.encode()!r}") == "*** b'***'"


@pytest.mark.integration
def test_certificates_are_verified(refused, server, other):
    for url, args in ((server.tls_url, ()), (server.url, ("--ca-file", str(other.ca_file)))):
        code, message = refused(url, *args)
        assert code == 1 and "is not trusted" in message and "--ca-file" in message
    assert "Login" not in server.log
    for url in (server.tls_url, server.url):
        with connect(url, server.ca_file) as session:
            assert session.mailboxes(session.names([])) == {"Public": True}


@pytest.mark.integration
def test_token_login(server, monkeypatch):
    monkeypatch.delenv("PFSPARK_IMAP_PASSWORD")
    monkeypatch.setenv("PFSPARK_IMAP_TOKEN", imap_server.TOKEN)
    with connect(server.url) as session:
        assert session.supports("UIDPLUS")


@pytest.mark.integration
def test_connection_that_ends_during_the_login_is_no_wrong_password(server):
    with server.proxied() as proxy:
        proxy.fault = cut_every(1, rb"AUTHENTICATE")
        with pytest.raises(ImapUnavailableError, match="Run the sync again"), connect(proxy.url) as session:
            session.connect()


@pytest.mark.integration
def test_starttls_is_required_off_loopback(refused, monkeypatch):
    monkeypatch.setattr(login.ipaddress.IPv4Address, "is_loopback", False)
    with imap_server.running(settings="ssl = no") as plain:
        code, message = refused(plain.url)
        assert code == 1 and "does not offer STARTTLS" in message and "Login" not in plain.log


@pytest.mark.integration
def test_silent_and_absent_servers(refused, monkeypatch):
    monkeypatch.setattr(login, "TIMEOUT_S", 0.2)
    with socket.create_server(("127.0.0.1", 0)) as silent, socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        for each, cause in ((silent, "No response"), (closed, "Connection refused")):
            code, message = refused(f"imap://ann@127.0.0.1:{each.getsockname()[1]}/Public")
            assert code == 1 and cause in message


@pytest.mark.integration
def test_second_sync_of_an_account_exits_with_code_4(refused, lake, server):
    with exclusive(lake._context.tables, {"endpoint": Endpoint.parse(server.url).account}):
        code, message = refused(server.url)
    assert code == 4 and "Another sync" in message


@pytest.mark.integration
def test_listing_and_fetch_handle_gaps_and_sizes(server, monkeypatch):
    for name, value in {"SEARCH_UIDS": 2, "COMMAND_UIDS": 3, "COMMAND_BYTES": 900, "MAX_BODY_BYTES": 2000}.items():
        monkeypatch.setattr(connection, name, value)
    server.append("A", *(mail(f"m{n}", b"x" * size) for n, size in enumerate([1, 1, 1000, 1, 3000, 1, 1, 1], 1)))
    for subject in ("m1", "m4", "m8"):
        server.expunge("A", subject)
    with connect(server.url) as session:
        status = session.status("Public/A")
        assert (session.uids("Public/A", status.uid_validity).tolist(), status.uid_next) == ([2, 3, 5, 6, 7], 9)
        fetched = {each.uid: each for each in session.fetch("Public/A", status.uid_validity, [2, 3, 4, 5, 6, 7])}
        assert sorted(uid for uid, each in fetched.items() if each.raw) == [2, 3, 6, 7]
        assert "the limit is" in fetched[5].problem and 4 not in fetched
        assert not any(each.flags for each in server.contents()["A"])
    server.reset_uid_validity("A")
    with connect(server.url) as session, pytest.raises(ImapError, match="changed during the sync"):
        session.uids("Public/A", status.uid_validity)


@pytest.mark.data_loss
@pytest.mark.integration
def test_refused_append_and_expunge_by_uid(server):
    server.append("A", mail("marked by a user"), flags=[r"\Deleted"])
    now = datetime.now(UTC)
    with connect(server.url) as session:
        validity = session.status("Public/A").uid_validity
        with pytest.raises(ImapRefusedError, match="zero byte"):
            session.append("Public/A", validity, 2, [Outgoing(mail("a"), [], now), Outgoing(b"", [], now)])
        uids = session.append("Public/A", validity, 2, [Outgoing(mail(each), [], now) for each in "bc"])
        assert session.expunge("Public/A", validity, uids[:1]) == set()
    assert subjects(server) == {"A": ["c", "marked by a user"]}


@seed(1)
@given(st.lists(st.text('aü./\\%2EF5*"~\n ', min_size=1, max_size=6), max_size=3), st.sampled_from("./"), st.booleans())
def test_mailbox_names_are_reversible(levels, delimiter, is_cautious):
    names, path = Names.below(["Public"], delimiter, []), tuple(map(escape_name, levels))
    assert names.path(delimiter.join(["Public", *(names.level(name, is_cautious=is_cautious) for name in path)])) == path


@pytest.mark.integration
def test_own_ca_needs_no_key_usage(tmp_path):
    """Python's strict check refuses the certificates of such a CA."""
    create = "openssl req -x509 -nodes -newkey rsa:2048 -subj /CN=ca -keyout ca.key -out ca.pem"
    subprocess.run(create.split(), cwd=tmp_path, check=True, capture_output=True)
    context = tls_context(tmp_path / "ca.pem")
    assert not context.verify_flags & ssl.VERIFY_X509_STRICT and context.check_hostname
    assert context.verify_mode == ssl.CERT_REQUIRED
