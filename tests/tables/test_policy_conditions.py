"""Whether a policy applies follows from its definition. What is not understood never counts as harmless."""

import pytest

from pfspark.sync.table.delta import policies
from pfspark.sync.table.delta.policy_conditions import Tags, Truth, applies

TAGS = Tags({"tier": "gold", "owner": ""}, [{}, {"pii": "mail"}, {"region": "a, b"}])
FALSE, UNKNOWN, TRUE = Truth


def is_among(principals):
    return TRUE if {"account users", "jobs", "Sales, East"} & {*principals} else FALSE


def verdict(fields, tags=TAGS):
    return applies({"name": "p", "to principals": "account users", **fields}, is_among, lambda: tags)


def test_policy_that_spares_the_user_is_not_harmless():
    """Other readers would see the clear values in the copies. A group's name may also be a part of an exempt one's."""
    cases = [
        ("account users", "", TRUE), ("analysts, `jobs`", "admins", TRUE), ("analysts, Sales, East", "", TRUE),
        ("`Sales, East`", "", TRUE), ("analysts, admins", "", UNKNOWN), ("account users", "admins, jobs", UNKNOWN),
        ("", "", UNKNOWN), ("[analysts]", "", UNKNOWN), ("analysts, `open", "", UNKNOWN), ("jobs", "[admins]", UNKNOWN),
        ("[analysts]", "jobs", UNKNOWN), ("account users", "jobs, East", UNKNOWN),
    ]  # fmt: skip
    assert [(to, spared, verdict({"to principals": to, "except principals": spared})) for to, spared, _ in cases] == cases


def test_policy_applies_to_the_tables_with_its_tags():
    cases = {
        "has_tag('owner')": TRUE, "hasTagValue('tier', 'gold') AND NOT HAS_TAG('pii')": TRUE, "has_tag('pii')": FALSE,
        "has_tag_value('tier', 'tin')": FALSE, "has_tag('owner') OR has_tag('a') AND has_tag('b')": TRUE,
        "(has_tag('owner') OR has_tag('a'))\nAND has_tag('b')": FALSE, "NOT has_tag('tier')": FALSE, "has_tag('Tier')": UNKNOWN,
        "NOT has_tag_value('tier', 'GOLD')": UNKNOWN, "has_tag('a') OR has_identity('b')": UNKNOWN, "has_tag('a''b')": UNKNOWN,
        "has_tag('a') = false": UNKNOWN, "has_tag('a') has_tag('b')": UNKNOWN, "has_tag('a') (true)": UNKNOWN,
        "my_has_tag('a')": UNKNOWN,
    }  # fmt: skip
    assert {each: verdict({"when condition": each}) for each in cases} == cases


def test_policy_needs_a_column_for_each_condition():
    cases = {
        "has_tag('pii') AS c": TRUE, "has_tag_value('region', 'a, b') as `r r`, hasTag('pii')": TRUE, "NOT has_tag('pii')": TRUE,
        "has_tag('tier') AS c": FALSE, "has_tag('pii') AS c, has_tag('card') AS d": FALSE, "mail": UNKNOWN,
        "has_tag('pii') AND has_tag('region') AS c": FALSE, "has_tag('pii') AS c, similar('a', 'b') AS d": UNKNOWN,
    }  # fmt: skip
    assert {each: verdict({"match columns": each}) for each in cases} == cases


def test_unreadable_tags_and_unknown_fields_leave_the_answer_open():
    assert verdict({"match columns": "has_tag('card')"}, tags=None) is UNKNOWN and verdict({}, tags=None) is TRUE
    assert verdict({"unless": "jobs"}) is UNKNOWN and verdict({"unless": "jobs", "when condition": "has_tag('a')"}) is FALSE
    assert verdict({"to principals": "analysts", "": "jobs"}) is UNKNOWN


@pytest.mark.parametrize(
    "condition",
    [
        "FGAC_TIME_TRAVEL_NOT_SUPPORTED.PER_TABLE_RLS_CM",
        "FGAC_TIME_TRAVEL_NOT_SUPPORTED",
        "ROW_LEVEL_SECURITY_COLUMN_MASK_FEATURE_NOT_SUPPORTED.DESCRIBE_HISTORY",
        "UC_ABAC_AMBIGUOUS_COLUMN_MATCH",
    ],
)
def test_error_of_a_filter_or_a_mask_is_a_refusal(condition):
    assert "a row filter or a column mask" in str(policies.policy_refusal("Table t", f"[{condition}] Not supported"))
    assert policies.policy_refusal("Table t", "[CAST_INVALID_INPUT] The value [TABAC_1] is invalid") is None
