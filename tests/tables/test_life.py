"""What happens to a table as a whole, for every combination of facts that makes a difference."""

import itertools
from dataclasses import fields

import pytest

from pfspark.rules.row_decisions import Allowed
from pfspark.sync.control.requests import Command
from pfspark.sync.table.life import Action, Change, Facts, FolderChange, ListChange, Loss, Rivalry, next_action

pytestmark = pytest.mark.data_loss

WORDS = {
    **{each.name.lower(): {"change": each} for each in Change},
    "folder_reseeded": {"folder": FolderChange.RESEEDED},
    "folder_dropped": {"folder": FolderChange.DROPPED},
    **{f"rival_{each.name.lower()}": {"rivalry": each} for each in Rivalry},
    **{f"--{each}": {"command": each} for each in (Command.RESET, Command.RESEED, Command.REFILL)},
    **{f"list_{each.name.lower()}": {"list_change": each} for each in ListChange if each is not ListChange.NONE},
    "approved": {"verdict": Command.APPROVE},
    "rejected": {"verdict": Command.REJECT},
    "--no-delete": {"sends": Allowed.ROWS},
    "receive_only": {"sends": Allowed.NOTHING},
    "never_deletes": {"never_deletes": True},
    "key": {"has_key": True},
    "redefined": {"is_redefined": True},
    "other_writers": {"has_other_writers": True},
    "unsent_edits": {"has_unsent_edits": True},
    "unapplied_rows": {"has_unapplied_rows": True},
    "same_definition": {"has_same_definition": True},
    "reusable_records": {"has_reusable_records": True},
    "lost_inherited_rows": {"has_lost_inherited_rows": True},
    "unseen_edits": {"has_edits_unseen_by_reseed": True},
    "large_loss": {"loses_too_much": True},
    "small_loss": {"loses_too_much": False},
    "invalid_keys": {"has_invalid_keys": True},
    "equal": {"equals_replicated": True},
    "unequal": {"equals_replicated": False},
}
CASES = """
    none                                                       SYNCHRONIZE
    overwritten                                                SYNCHRONIZE
    overwritten other_writers unapplied_rows                   COMPARE_ROWS
    overwritten other_writers unapplied_rows equal             ADOPT
    overwritten other_writers unapplied_rows unequal           SYNCHRONIZE

    rebuilt                                                    COUNT_ROWS
    rebuilt same_definition small_loss                         SYNCHRONIZE
    rebuilt same_definition small_loss invalid_keys            RESEED
    rebuilt small_loss                                         RESEED
    incompatible small_loss                                    RESEED
    recreated small_loss                                       RESEED
    recreated same_definition small_loss                       RESEED
    recreated same_definition reusable_records small_loss      SEND_DIFFERENCE

    rebuilt same_definition large_loss                         HOLD_REBUILD
    incompatible large_loss                                    HOLD_REBUILD
    recreated large_loss                                       HOLD_REBUILD
    recreated large_loss approved                              RESEED
    recreated large_loss rejected                              REFILL
    recreated folder_reseeded rejected unseen_edits            REFUSE
    dropped folder_reseeded rejected unseen_edits              REFUSE
    recreated small_loss rejected                              RESEED
    rebuilt other_writers large_loss                           HOLD_REBUILD
    rebuilt other_writers large_loss approved                  SYNCHRONIZE

    rebuilt other_writers small_loss                           SYNCHRONIZE
    rebuilt other_writers unapplied_rows equal                 ADOPT
    recreated other_writers                                    COMPARE_ROWS
    recreated other_writers equal                              ADOPT
    recreated other_writers unequal                            REFUSE
    incompatible other_writers equal                           ADOPT
    incompatible other_writers unequal                         REFUSE
    rewound equal                                              ADOPT
    rewound unequal                                            REFUSE

    rebuilt --no-delete never_deletes key same_definition      SYNCHRONIZE
    rebuilt --no-delete never_deletes key other_writers        SYNCHRONIZE
    rebuilt --no-delete never_deletes key                      REFUSE
    rebuilt --no-delete never_deletes other_writers unequal    REFUSE
    rebuilt --no-delete key same_definition unequal            REFUSE
    rebuilt receive_only never_deletes key other_writers unequal  REFUSE
    recreated --no-delete unequal                              REFUSE
    recreated receive_only same_definition equal               ADOPT
    recreated receive_only equal                               REFUSE

    rebuilt rival_later equal                                  ADOPT
    rebuilt rival_later unequal small_loss                     RESEED
    rebuilt rival_later unequal large_loss                     HOLD_REBUILD
    rebuilt rival_later --no-delete                            REPLACE
    overwritten rival_earlier                                  REPLACE
    none rival_won small_loss                                  RESEED
    none rival_won receive_only                                WAIT
    none rival_won large_loss rejected                         YIELD
    none rival_lost rejected                                   YIELD
    none folder_reseeded rejected                              REFILL
    none rival_won --refill                                    WAIT
    none rival_lost                                            WAIT
    none rival_lost --reset                                    WAIT
    none rival_lost --reseed                                   RESEED

    none folder_reseeded                                       REPLACE
    recreated folder_reseeded                                  REPLACE
    torn folder_reseeded                                       REPLACE
    recreated folder_reseeded rival_later unequal small_loss   RESEED
    dropped folder_reseeded                                    HOLD_DROP

    dropped                                                    HOLD_DROP
    dropped approved                                           ANNOUNCE_DROP
    dropped rejected                                           REFILL
    dropped --no-delete                                        REFUSE
    dropped --refill                                           REFILL
    unfilled                                                   REFILL
    occupied unequal                                           REFUSE
    none folder_dropped                                        RETIRE
    none folder_dropped --reset                                RETIRE
    none folder_dropped --refill                               RETIRE
    none folder_dropped --reseed                               RESEED
    recreated folder_dropped                                   RESEED
    rebuilt redefined folder_dropped                           RESEED
    none redefined folder_dropped                              RESEED
    overwritten folder_dropped                                 RETIRE
    recreated folder_dropped --no-delete                       RESEED
    recreated folder_dropped receive_only                      RETIRE

    none lost_inherited_rows small_loss                        RESEED
    none lost_inherited_rows large_loss                        HOLD_REBUILD
    none lost_inherited_rows receive_only                      SYNCHRONIZE
    torn                                                       REFILL
    torn unsent_edits                                          REFUSE
    recreated --reseed                                         RESEED
    recreated --refill                                         REFILL
    none --reset                                               SYNCHRONIZE

    none list_at_source small_loss                             RESEED
    none list_at_source large_loss                             HOLD_REBUILD
    none list_at_source other_writers                          REFUSE_LIST
    none list_at_source --no-delete                            REFUSE_LIST
    none list_at_source --refill                               REFUSE_LIST
    none list_here                                             REFUSE_LIST
    none list_here --reseed                                    RESEED
    none list_elsewhere --reseed                               REFUSE_LIST
    dropped list_elsewhere                                     HOLD_DROP
"""
ROWS = [line.split() for line in CASES.splitlines() if line.strip()]
SENDS_A_REBUILD = (Action.RESEED, Action.SEND_DIFFERENCE)


def all_facts():
    choices = {
        "change": Change, "folder": FolderChange, "rivalry": Rivalry, "sends": Allowed,
        "command": (None, Command.RESET, Command.RESEED, Command.REFILL), "verdict": (None, Command.APPROVE, Command.REJECT),
    }  # fmt: skip
    fixed = dict.fromkeys(("has_same_definition", "has_reusable_records", "has_lost_inherited_rows", "is_redefined"), True)
    names = [each.name for each in fields(Facts) if each.name not in (*fixed, "has_invalid_keys", "has_edits_unseen_by_reseed")]
    # Another list of columns is ruled on before any rivalry.
    for varied in {"list_change": [ListChange.NONE]}, {"list_change": ListChange, "rivalry": [Rivalry.NONE]}:
        for values in itertools.product(*((choices | varied).get(name, (False, True)) for name in names)):
            yield Facts(**dict(zip(names, values, strict=True)), **fixed)


@pytest.mark.parametrize("row", ROWS, ids=" ".join)
def test_facts_lead_to_their_action(row):
    *words, action = row
    assert next_action(Facts(**{name: value for word in words for name, value in WORDS[word].items()})) is Action[action]


def test_cases_cover_every_action_and_every_change():
    assert {row[-1] for row in ROWS} == {each.name for each in Action}
    assert {word for row in ROWS for word in row} >= WORDS.keys() - {"rival_none"}


def test_no_combination_of_facts_discards_rows_unasked():
    for facts in all_facts():
        action = next_action(facts)
        assert action not in (Action.COUNT_ROWS, Action.COMPARE_ROWS), facts
        if action in SENDS_A_REBUILD and facts.command is None and facts.folder is not FolderChange.DROPPED:
            assert facts.may_replace_copies and (not facts.loses_too_much or facts.verdict is Command.APPROVE), facts
        if action is Action.REFILL and Command.REFILL is not facts.command and Command.REJECT is not facts.verdict:
            assert facts.change is Change.UNFILLED or (facts.change is Change.TORN and not facts.has_unsent_edits), facts
        assert action is not Action.ANNOUNCE_DROP or facts.verdict is Command.APPROVE, facts
        if action is Action.SYNCHRONIZE and facts.change is Change.REBUILT and facts.command is None:
            assert facts.may_replace_copies or (facts.has_key and facts.never_deletes and facts.sends is Allowed.ROWS), facts
        assert action is not Action.ADOPT or facts.equals_replicated, facts


@pytest.mark.parametrize(
    ("lost", "before", "is_held"), [(101, 200, True), (100, 150, False), (101, 202, False), (-5, 0, False), (1000, 1000, True)]
)
def test_loss_is_held_if_it_exceeds_both_the_limit_and_half_of_the_rows(lost, before, is_held):
    assert Loss(lost, before).exceeds(100) is is_held
