"""Choose the media types of attachments, reports and S/MIME content."""

from __future__ import annotations

import re

REPORTS = frozenset(
    f"message/{subtype}"
    for subtype in (
        "delivery-status", "disposition-notification", "feedback-report", "global-delivery-status",
        "global-disposition-notification", "tracking-status",
    )
)  # fmt: skip

_LISTS_OF_FIELDS = REPORTS | {"message/global", "message/global-headers"}
_DISCRETE = re.compile(r"(?!multipart/|message/)[\w.+-]{1,127}/[\w.+-]{1,127}", re.A)  # composite types forbid base64
_FIRST_FIELD = re.compile(rb"\s{0,8}[\w-]{1,48}:")
_PARAMETER = re.compile(r';\s*(charset|method|smime-type)\s*=\s*"?([\w.+-]{1,40})"?\s*(?=;|$)', re.I | re.A)
# The encoded object identifier with which CMS content starts (RFC 5652), for each `smime-type` of RFC 8551.
_CMS_TYPES = {
    "06092a864886f70d010702": "signed-data",
    "06092a864886f70d010703": "enveloped-data",
    "060b2a864886f70d0109100109": "compressed-data",
    "060b2a864886f70d0109100117": "authEnveloped-data",
}


def bare(declared: str) -> str:
    """Return a media type without its parameters."""
    return declared.partition(";")[0].strip().lower()


def is_message(declared: str, content: bytes) -> bool:
    """Return whether an attachment is a message or a report that can be included without an encoding."""
    kind = bare(declared)
    return b"\0" not in content and (kind == "message/rfc822" or (kind in _LISTS_OF_FIELDS and bool(_FIRST_FIELD.match(content))))


def of_file(declared: str) -> str:
    """Return the type of a base64 attachment, with the parameters that say how to read it."""
    if not _DISCRETE.fullmatch(bare(declared)):
        return "application/octet-stream"
    return "; ".join([bare(declared), *(f"{name}={value}" for name, value in _parameters(declared).items())])


def of_smime(content: bytes, *declared: str) -> str:
    """Return the type of opaque S/MIME content. Its parameter tells signed from encrypted mail."""
    kinds = [_parameters(text).get("smime-type") for text in declared]
    kinds += [kind for identifier, kind in _CMS_TYPES.items() if bytes.fromhex(identifier) in content[:20]]
    kind = next(filter(None, kinds), None)
    return "application/pkcs7-mime; name=smime.p7m" + (f"; smime-type={kind}" if kind else "")


def _parameters(declared: str) -> dict[str, str]:
    return {name.lower(): value for name, value in _PARAMETER.findall(declared)}
