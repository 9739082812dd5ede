"""All short stories of a table at two sites: a first event, something in between, a second event, and calls until rest.

Each story has its own table, and the stories of a test share their calls. The sites of the events, the key, whether both sites
have written, and the last verdict are spread over them. `--seed` changes that spread.
`tests.support.table_stories` has the checks.
"""

import copy
import random
import shutil

import pytest

from tests.support.schemas import UNRESTRICTED, schemas
from tests.support.table_stories import EVENTS, LIMIT, Story
from tests.support.table_sync import forget_logs

pytestmark = [pytest.mark.exhaustive, pytest.mark.data_loss]

OPTIONS = {
    "usual call": {},
    "sending": {"direction": "send"},
    "receiving": {"direction": "receive"},
    "no deletions": {"delete": False},
    "verification": {"verify": True},
}
IN_BETWEEN = (*OPTIONS, "refill", "approve", "reject")
MAX_TURNS, MAX_REMEDIES = 6, 4


def call(site, stories, **options):
    """Make one call for the tables of some stories, check what it has done to each, and return those that it has changed."""
    results = site.lake.replicate(site.path, tables=[each.table for each in stories], max_delete=LIMIT, **UNRESTRICTED | options)
    return [each for each in stories if each.check_call(site, results.get(each.table), options)]


def decide(sites, stories, verdict=None):
    """Give a verdict on what is held, at one site of each story. Return the stories that have got one."""
    decided = []
    for site in sites:
        held = site.held()
        of_site = {each: verdict or each.last_verdict for each in stories if each.table in held and each not in decided}
        for story, chosen in of_site.items():
            story.note_verdict(site.host, chosen)
        site.decide(**{story.table: chosen for story, chosen in of_site.items()})
        decided += of_site
    return decided


def refill(sites, stories, host_of):
    for site in sites:
        if of_site := [each for each in stories if host_of(each) == site.host]:
            for each in of_site:
                each.note_refill(site.host)
            call(site, of_site, refill=True)


def come_to_rest(sites, stories):
    for _ in range(MAX_TURNS):
        active = {each for site in sites for each in call(site, stories)}
        if not (stories := [each for each in stories if each in active]):
            return
    for each in stories:
        each.fail("The calls do not come to rest.")


def finish(sites, stories):
    """Replicate until nothing changes. Then decide what is held, and refill what is refused, until no problem is left."""
    for _ in range(MAX_REMEDIES):
        come_to_rest(sites, stories)
        for each in stories:
            each.check_rest()
        if not (stories := [each for each in stories if any(each.problems.values())]):
            return
        decided = decide(sites, stories)
        refill(sites, [each for each in stories if each not in decided], Story.refused_host)
    for each in stories:
        each.fail(f"Problems remain: {each.problems}")


def begin(sites, in_between, seed):
    """Play each first event, and what comes after it, on a table of its own."""
    eu, us = sites
    stories = []
    for index in range(len(EVENTS)):
        spread = index + IN_BETWEEN.index(in_between) + seed
        stories.append(
            Story(f"t{index}", has_key=bool(spread & 1), both_write=bool(spread & 2), first_host=sites[spread // 4 % 2].host)
        )
        stories[-1].create(eu)
    call(eu, stories), call(us, stories)
    for each in (each for each in stories if each.both_write):
        each.play(us, "insert")
    call(us, stories), call(eu, stories)
    for story, event in zip(stories, EVENTS, strict=True):
        story.play(eu if story.first_host == eu.host else us, event)
    if in_between == "refill":
        refill(sites, stories, lambda story: story.first_host)
        return stories
    for site in eu, us, eu:
        call(site, stories, **OPTIONS.get(in_between, {}))
    if in_between not in OPTIONS:
        decide(sites, stories, in_between)
    return stories


@pytest.mark.parametrize("in_between", IN_BETWEEN)
def test_no_short_story_loses_doubles_or_silently_stops_rows(spark, tmp_path, in_between, pytestconfig):
    """The hosts return to the same files before each second event, which saves playing the beginnings again."""
    root, saved, seed, failures = tmp_path / "hosts", tmp_path / "saved", pytestconfig.getoption("--seed"), []
    with schemas(spark, root, "eu", "us") as sites:

        def copy_files(source, target):
            for each in sites:
                each.sites.stop(each.host)
            shutil.rmtree(target, ignore_errors=True), shutil.copytree(source, target), forget_logs(spark)

        beginnings = begin(sites, in_between, seed)
        copy_files(root, saved)
        for shift in range(len(EVENTS)):
            rng, stories = random.Random(f"{seed} {in_between} {shift}"), copy.deepcopy(beginnings)
            for index, story in enumerate(stories):
                story.last_verdict = rng.choice(["approve", "reject"])
                story.play(rng.choice(sites), EVENTS[(index + shift) % len(EVENTS)])
            finish(rng.sample(sites, 2), stories)
            failed = [each.report() for each in stories if each.failures]
            print(f"{len(failed)} of {len(stories)} stories have failed.", *failed, sep="\n", flush=True)
            failures += failed
            copy_files(saved, root)
    assert not failures, "\n".join(failures)
