"""Random scenario generators. A seed determines the stores, sites, folders, edits, faults and replica list changes.

Every `random_scenario` ends with all faults healed, and then idles until status repeats and the longest timeouts have passed.
"""

from __future__ import annotations

import random
from collections.abc import Iterator

ACTIVE_MINUTES = 16 * 60
"""The length of the period in which steps and faults occur."""
PROFILES = ("exchange_2000", "exchange_2003", "exchange_2007", "modern")
NAMES = (("P1", "P2", "P3", "P4", "P5"), ("P1", "P1-2", "P1.b", "P10", "P1_3"))
"""Two sets of store names. In the second, the label `P1~2` sorts right after `P1`, although it is last as plain text."""
SCHEDULES = ("always", "always", "never", "every 2 hours", "Mon.02:00-Mon.05:00,Mon.09:00-Tue.03:00")


def random_scenario(seed: int, *, restores: bool = False, minutes: int = ACTIVE_MINUTES) -> str:
    """Return the text of a random scenario whose events occur within the first `minutes`.

    >>> random_scenario(7) == random_scenario(7), random_scenario(7) == random_scenario(8)
    (True, False)
    """
    return "\n".join(_lines(random.Random(seed), seed, restores, minutes)) + "\n"


def expiry_scenario(seed: int) -> str:
    """Return a scenario in which items expire at their origin before they are sent, whatever the seed.

    Suspension holds the items back until after the nightly maintenance. One more item is then posted, which alone may be sent.
    """
    rng = random.Random(f"{seed} expiry")
    stores = list(rng.choice(NAMES)[: rng.randint(2, 4)])
    target = f'store = "{rng.choice(stores)}", folder = "/F"'
    return f"""
name = "expiry {seed}"
profile = "{rng.choice(PROFILES)}"
start = 2026-01-05T00:00:00Z
end = "3h"
interval = "30m"
policy = {{ age_limit = "{rng.randint(1, 30)}m", maintenance_at = "01:30" }}
stores = {{ {", ".join(f'"{store}" = {{ site = "S1" }}' for store in stores)} }}
folders = {{ "/F" = {{ replicas = {_list(stores)} }} }}
steps = [
    {{ at = "0m", suspend = true }},
    {{ at = "{rng.randint(1, 60)}m", post = {{ {target}, count = {rng.randint(1, 5)} }} }},
    {{ at = "2h", post = {{ {target} }} }},
    {{ at = "2h", resume = true }},
    {{ at = "3h", show = ["state", "items"] }},
]
"""


def conflict_scenario(seed: int) -> str:
    """Return a scenario in which two stores modify the same version of an item at different times, whatever the seed.

    Both edits fall between two rounds, so neither store has received the other's change.
    """
    rng = random.Random(f"{seed} conflict")
    stores = rng.sample(rng.choice(NAMES), rng.randint(2, 4))
    first, second = (f'store = "{store}", folder = "/F", item = "contested"' for store in stores[:2])
    return f"""
name = "conflict {seed}"
profile = "{rng.choice(PROFILES)}"
start = 2026-01-05T00:00:00Z
end = "3h"
interval = "30m"
stores = {{ {", ".join(f'"{store}" = {{ site = "S1" }}' for store in stores)} }}
folders = {{ "/F" = {{ replicas = {_list(stores)} }} }}
steps = [
    {{ at = "30m", post = {{ {first} }} }},
    {{ at = "{rng.randint(91, 104)}m", modify = {{ {first}, size = 100 }} }},
    {{ at = "{rng.randint(105, 119)}m", modify = {{ {second}, size = 200 }} }},
    {{ at = "3h", show = ["state", "items"] }},
]
"""


def revision_scenario(seed: int) -> str:
    """Return a scenario in which stores keep editing two items, mostly with a base, while they are disconnected or restored.

    A base is a recent step on the same item, which may have been refused, or a change number, which may be of the other item.
    Every second seed also has upserts and deletions by name, and sets the clock back, so that some of them are late.
    """
    rng = random.Random(f"{seed} revisions")
    stores = rng.sample(rng.choice(NAMES), rng.randint(2, 4))
    steps: list[str] = []
    history: dict[str, list[int]] = {"a": [], "b": []}
    for minute in [0, 0, *sorted(rng.randrange(0, 330, 10) for _ in range(40))]:
        store, item = rng.choice(stores), next((name for name in history if not history[name]), rng.choice("aab"))
        target, earlier = f'store = "{store}", folder = "/F", item = "{item}"', history[item]
        kind = rng.choices(["modify", "delete", "cut", "heal", "restore"], [24, 4, 1, 3, 0.4])[0] if earlier else "post"
        if seed % 2 and earlier and rng.random() < 0.4:
            kind = rng.choices(["upsert", "delete_by_name", "clock"], [8, 1.5, 1.5])[0]
        if kind in ("cut", "heal"):
            command = f"{kind} = {_list([store])}"
        elif kind == "clock":
            command = f'clock = "{rng.choice(["-70m", "0m"])}"'
        elif kind in ("upsert", "delete_by_name"):
            size = f", size = {rng.choice([1, 2, 1024])}" if kind == "upsert" else ""
            command = f'{kind} = {{ store = "{store}", folder = "/F", name = "{item}"{size} }}'
            earlier.append(len(steps) + 1)
        elif kind == "restore":
            command = f'restore = {{ store = "{store}", to = "{rng.randint(0, minute)}m" }}'
        else:
            bases = [f"step {number}" for number in earlier[-4:]] + [f"{rng.choice(stores)}:{rng.randint(1, 5)}", None, None]
            base = rng.choice(bases) if earlier else None
            command = f"{kind} = {{ {target}" + (f', base = "{base}" }}' if base else " }")
            earlier.append(len(steps) + 1)
        steps.append(f'{{ at = "{minute}m", {command} }}')
    steps += (f'{{ at = "{minute}m", show = ["items"] }}' for minute in range(30, 391, 30))
    return f"""
name = "revisions {seed}"
profile = "modern"
start = 2026-01-05T00:00:00Z
end = "390m"
interval = "30m"
stores = {{ {", ".join(f'"{store}" = {{ site = "S1" }}' for store in stores)} }}
folders = {{ "/F" = {{ replicas = {_list(stores)} }} }}
steps = [{", ".join(steps)}]
"""


def _lines(rng: random.Random, seed: int, restores: bool, minutes: int) -> Iterator[str]:
    profile = rng.choice(PROFILES)
    quiet = 24 * (4 if profile == "modern" else 8)
    rare = random.Random(f"{seed} rare")  # a separate stream, so that new options do not change existing scenarios
    max_sites = rng.randint(1, 3)
    names = random.Random(f"{seed} names").choice(NAMES)
    stores = {name: f"S{rng.randint(1, max_sites)}" for name in names[: rng.randint(2, 5)]}
    sites = sorted(set(stores.values()))
    folders = {f"/F{index}": f"P1:{index}" for index in range(1, rng.randint(1, 3) + 1)}
    yield f'name = "world {seed}"'
    yield f'profile = "{profile}"'
    yield "start = 2026-01-05T00:00:00Z"
    yield f'end = "{minutes + 60 * quiet}m"'
    yield 'interval = "30m"'
    yield f"seed = {seed}"
    yield "[policy]"
    yield 'status_again = "1h doubling to 1d"'
    yield f"relay_status = {_random_bool(rng)}"
    yield f'answer_when = "{rng.choice(["has_more", "always"])}"'
    yield f'removal_rule = "{rng.choice(["one_holds_all", "one_holds_all", "union_holds_all"])}"'
    yield f'hierarchy_merge = "{rng.choice(["object", "property"])}"'
    yield f"conflict = {int(rare.random() < 0.2)}"
    yield f'age_limit = "{rare.choice(["none"] * 4 + ["2h", "6h", "1d"])}"'
    if (night := random.Random(f"{seed} nights")).random() < 0.8:
        yield f'maintenance_at = "{night.choice(["02:30", "03:00", "03:00", "23:30"])}"'
    if rare.random() < 0.5:  # short timeouts, so that a short run covers what takes days with Exchange's
        yield 'backfill_timeouts = { local = ["30m", "1h", "2h"], remote = ["1h", "2h", "4h"] }'
        yield 'status_after = "2h"\nstatus_clock = "none"'
    if profile in ("exchange_2000", "exchange_2003"):
        yield f'startup_status = "{rare.choice(["off", "off", "seeming_gaps", "all"])}"'
    for store, site in stores.items():
        yield f'[stores."{store}"]'
        yield f'site = "{site}"'
        yield f'version = "{rng.choice(["5.5", "2000", "2003", "2007", "2007"])}"'
        yield f"preferred = {_random_bool(rng, 0.1)}"
        yield f'size_limit = "{rng.choice([4, 8, 300])}KB"'
        yield f'interval = "{rng.choice(["15m", "15m", "30m", "1h", "2h"])}"'  # every cycle coincides with a round
        yield f'schedule = "{rng.choice(["always", "always", "every 2 hours"])}"'
    for one in sites:
        for other in sites:
            if one != other and rng.random() < 0.7:
                yield "[[links]]"
                yield f'from = "{one}"\nto = "{other}"\ncost = {rng.randint(1, 9)}'
                yield f'delay = "{rng.choice(["0m", "20m", "30m", "2h", "5h"])}"'
    replicas_by_folder = {}
    for folder, id in folders.items():
        replicas_by_folder[id] = replicas = rng.sample(list(stores), rng.randint(1, len(stores)))
        yield f'[folders."{folder}"]'
        yield f"replicas = {_list(replicas)}"
        yield f'holds = "{",".join(f"{store}:1-{rng.randint(1, 6)}" for store in replicas if rng.random() < 0.7)}"'
    yield from _faults(random.Random(f"{seed} faults"), list(stores), minutes)
    yield from _clocks(random.Random(f"{seed} clocks"), minutes)
    yield from _rare_cases(random.Random(f"{seed} scenes"), replicas_by_folder, minutes)
    yield from _readditions(random.Random(f"{seed} returns"), replicas_by_folder, minutes)
    yield from _bursts(random.Random(f"{seed} series"), replicas_by_folder, minutes)
    yield from _age_limits(random.Random(f"{seed} limits"), replicas_by_folder, minutes)
    yield from _steps(rng, list(stores), list(folders.values()), restores, minutes)


def _faults(rng: random.Random, stores: list[str], minutes: int) -> Iterator[str]:
    """Add faults that drop, duplicate or reorder deliveries to two thirds of the scenarios."""
    for _ in range(rng.choice([0, 0, 1, 1, 2, 3])):
        since = rng.randrange(0, minutes // 2, 10)
        yield f'[[faults]]\nsince = "{since}m"\nuntil = "{min(since + rng.randrange(60, 600, 10), minutes)}m"'
        for end, store in (("from", rng.choice(["", "", *stores])), ("to", rng.choice(["", "", *stores]))):
            if store:
                yield f'{end} = "{store}"'
        yield f"lost = {rng.choice([0, 0.1, 0.3, 1])}\ntwice = {rng.choice([0, 0.2, 0.5])}"
        yield f'late = "{rng.choice(["0m", "2h", "10h"])}"'


def _clocks(rng: random.Random, minutes: int) -> Iterator[str]:
    """Skew the clock forward or back in a quarter of the scenarios, and correct it before the active period ends."""
    if rng.random() < 0.25:
        since = rng.randrange(0, minutes, 10)
        wrong = rng.choice([f"{sign}{length}" for sign in ("", "-") for length in ("30m", "1h30m", "36h")])
        yield f'[[steps]]\nat = "{since}m"\nclock = "{wrong}"'
        yield f'[[steps]]\nat = "{min(since + rng.randrange(60, 600, 10), minutes)}m"\nclock = "0m"'


def _rare_cases(rng: random.Random, replicas_by_folder: dict[str, list[str]], minutes: int) -> Iterator[str]:
    """Add cases that random steps rarely produce, in folders with at least three replicas.

    All stores modify the same version of an item. A store misses a change and cannot backfill it, because its messages are lost
    or replication is suspended.
    """

    def step(at: int, command: str) -> str:
        return f'[[steps]]\nat = "{at // 10 * 10}m"\n{command}'

    for folder, (one, other, *more) in ((id, stores) for id, stores in replicas_by_folder.items() if len(stores) > 2):
        began = rng.randrange(0, minutes // 8)
        post = f'store = "{one}", folder = "{folder}"'
        if rng.random() < 0.5:
            yield step(began, f'post = {{ {post}, item = "contested" }}')
            for store in (one, other, *more):
                item = f'store = "{store}", folder = "{folder}", item = "contested"'
                yield step(began + minutes // 3, f"modify = {{ {item}, size = {rng.randrange(500, 2000)} }}")
        if rng.random() < 0.8:
            healed = began + minutes // 5
            yield step(began, f"cut = {_list([other])}") + "\n" + step(began, f"post = {{ {post} }}")
            yield step(healed, f"heal = {_list([other])}") + "\n" + step(healed, f"post = {{ {post} }}")
            yield f'[[faults]]\nsince = "{healed}m"\nuntil = "{minutes}m"\nfrom = "{other}"\nlost = 1'
            if rng.random() < 0.2:
                yield step(began + 3 * minutes // 10, "suspend = true")


def _bursts(rng: random.Random, replicas_by_folder: dict[str, list[str]], minutes: int) -> Iterator[str]:
    """In a third of the scenarios, post more items at once than fit in one message, over a lossy link."""
    for folder, (one, *_) in list(replicas_by_folder.items())[:1]:
        if rng.random() < 1 / 3:
            moment = rng.randrange(0, minutes // 2, 30)
            yield f'[[faults]]\nsince = "{moment}m"\nuntil = "{moment + 180}m"\nfrom = "{one}"\nlost = {rng.choice([0.3, 0.5])}'
            post = f'store = "{one}", folder = "{folder}", count = {rng.randint(6, 12)}, size = 5000'
            yield f'[[steps]]\nat = "{moment}m"\npost = {{ {post} }}'


def _age_limits(rng: random.Random, replicas_by_folder: dict[str, list[str]], minutes: int) -> Iterator[str]:
    """Set an age limit on a third of the folders, sometimes in the round of the nightly maintenance."""
    for folder, (one, *_) in replicas_by_folder.items():
        if rng.random() < 1 / 3:
            moment = rng.choice([*range(0, minutes, 150), *(each for each in (150, 170, 180) if each < minutes)])
            limit = rng.choice(["10m", "1h", "1d", "none"])
            yield f'[[steps]]\nat = "{moment}m"'
            yield f'set_folder = {{ store = "{one}", folder = "{folder}", age_limit = "{limit}" }}'


def _readditions(rng: random.Random, replicas_by_folder: dict[str, list[str]], minutes: int) -> Iterator[str]:
    """Remove replicas early and re-add them late, sometimes after their erasure. Also add and remove one in one round."""
    for folder, (one, *more) in replicas_by_folder.items():
        if more and rng.random() < 0.5:
            target = f'store = "{one}", folder = "{folder}", replica = "{more[-1]}"'
            yield f'[[steps]]\nat = "{rng.randrange(0, minutes // 8, 10)}m"\nremove_replica = {{ {target} }}'
            yield f'[[steps]]\nat = "{minutes - 10}m"\nadd_replica = {{ {target} }}'
        if rng.random() < 0.3:
            moment, target = rng.randrange(0, minutes, 30), f'store = "{one}", folder = "{folder}", replica = "{one}"'
            for command in rng.sample(["add", "remove"], 2):
                yield f'[[steps]]\nat = "{moment}m"\n{command}_replica = {{ {target} }}'


def _steps(rng: random.Random, stores: list[str], folders: list[str], restores: bool, minutes: int) -> Iterator[str]:
    """Yield random steps. Initial folders are referenced by ID, since they are renamed and moved, and new ones by path."""
    moments = sorted(rng.randrange(0, minutes, 10) for _ in range(rng.randint(10, 45)))
    items: list[tuple[str, str]] = []
    all_folders = list(folders)
    suspended = False
    for index, minute in enumerate(moments):
        store, other = rng.choice(stores), rng.choice(stores)
        folder = rng.choice(all_folders)
        target = f'store = "{store}", folder = "{folder}"'
        size = rng.choice([100, 1024, 3000, 5000])
        command = rng.choices(
            ["post", "name", "modify", "delete", "add", "remove", "fault", "create", "change", "suspend", "restore"],
            [8, 4, 6, 2, 3, 3, 6, 1, 2, 0.4, 0.7 if restores else 0],
        )[0]
        if (command in ("modify", "delete") and not items) or (command == "create" and len(all_folders) > 4):
            command = "post"
        yield "[[steps]]"
        yield f'at = "{minute}m"'
        match command:
            case "post":
                yield f"post = {{ {target}, count = {rng.randint(1, 4)}, size = {size} }}"
            case "name":
                items.append((folder, f"item {index}"))
                yield f'post = {{ {target}, item = "item {index}", size = {size} }}'
            case "modify" | "delete":
                folder, item = rng.choice(items)
                extra = f", size = {size}" if command == "modify" else ""
                yield f'{command} = {{ store = "{store}", folder = "{folder}", item = "{item}"{extra} }}'
            case "add" | "remove":
                yield f'{command}_replica = {{ {target}, replica = "{other}" }}'
            case "fault":
                fault = rng.choice(["cut", "heal", "down", "up"])
                yield f"{fault} = {_list(rng.sample(stores, rng.randint(1, max(1, len(stores) - 1))))}"
            case "create":
                all_folders.append(f"{rng.choice(['', *all_folders[len(folders) :]])}/N{index}")
                replicas = _list(rng.sample(stores, rng.randint(1, len(stores))))
                yield f'create_folder = {{ store = "{store}", path = "{all_folders[-1]}", replicas = {replicas} }}'
            case "change":
                kind = rng.choice(["rename", "move", "set", "set", "delete"])
                target = f'store = "{store}", folder = "{rng.choice(folders)}"'
                if kind == "rename":
                    yield f'rename_folder = {{ {target}, name = "R{index}" }}'
                elif kind == "move":
                    yield f'move_folder = {{ {target}, to = "{rng.choice(["/", *all_folders])}" }}'
                elif kind == "delete":
                    yield f"delete_folder = {{ {target} }}"
                else:
                    yield f'set_folder = {{ {target}, schedule = "{rng.choice(SCHEDULES[:4])}" }}'
            case "suspend":
                suspended = not suspended
                yield f"{'suspend' if suspended else 'resume'} = true"
            case "restore":
                yield f'restore = {{ store = "{store}", to = "{rng.randint(0, minute)}m" }}'
    for command in ("heal", "up"):
        yield f'[[steps]]\nat = "{minutes}m"\n{command} = {_list(stores)}'
    yield f'[[steps]]\nat = "{minutes}m"\nresume = true'
    for folder in all_folders:  # otherwise the schedule Never would hold back changes forever
        for store in stores:
            yield f'[[steps]]\nat = "{minutes}m"'
            yield f'set_folder = {{ store = "{store}", folder = "{folder}", schedule = "always" }}'


def _random_bool(rng: random.Random, chance: float = 0.5) -> str:
    return str(rng.random() < chance).lower()


def _list(names: list[str]) -> str:
    return "[" + ", ".join(f'"{name}"' for name in sorted(names)) + "]"
