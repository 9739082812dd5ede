"""The property sets and the properties that several kinds of item use (MS-OXPROPS)."""

from __future__ import annotations

from functools import partial
from uuid import UUID

from pfspark.mail.outlook.items import Named
from pfspark.mail.outlook.names import PUBLIC_STRINGS

appointment = partial(Named, UUID("00062002-0000-0000-c000-000000000046"))
task = partial(Named, UUID("00062003-0000-0000-c000-000000000046"))
address = partial(Named, UUID("00062004-0000-0000-c000-000000000046"))
common = partial(Named, UUID("00062008-0000-0000-c000-000000000046"))
log = partial(Named, UUID("0006200a-0000-0000-c000-000000000046"))
note = partial(Named, UUID("0006200e-0000-0000-c000-000000000046"))
meeting = partial(Named, UUID("6ed8da90-450b-101b-98da-00aa003f1305"))

CATEGORIES = Named(PUBLIC_STRINGS, "Keywords")
REMINDER_SET = common(0x8503)
LAST_MODIFIED = 0x3008
