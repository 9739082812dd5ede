"""Plots of CNSets and of a change's path through an organization."""

from __future__ import annotations

import sys
from collections.abc import Iterable, Mapping
from datetime import datetime
from itertools import groupby
from operator import itemgetter
from typing import TYPE_CHECKING, Any

from pfspark import cntext
from pfspark.errors import UsageError

if TYPE_CHECKING:
    from plotly.graph_objects import Figure

HELD, MISSING = "#2f6f8f", "#d9823b"
UNIT_TICK_LIMIT = 10
"""The span of numbers below which each gets a tick. Otherwise plotly would add fractional ticks."""
NOT_INSTALLED = "Plots require plotly. Run `pip install '.[pictures]'` in a clone of the repository."


def picture(sets: Mapping[str, cntext.CnSet], missing: Mapping[str, cntext.CnSet] | None = None, title: str = "") -> Figure:
    """Plot named CNSets, with a panel per origin, a row per name and a bar per range.

    Args:
        sets: The CNSets by name, in row order.
        missing: The gaps, drawn in another color in the rows with the same names.
        title: The title of the figure.

    Raises:
        UsageError: If plotly is not installed.

    >>> figure = picture({"PFS3": cntext.parse("PFS1:1-11:17")}, {"PFS3": cntext.parse("PFS1:12-16")})
    >>> len(figure.data)
    3
    """
    try:
        from plotly.graph_objects import Bar
        from plotly.subplots import make_subplots
    except ImportError:
        raise UsageError(NOT_INSTALLED) from None

    gaps = missing or {}
    origins = sorted({label for each in (*sets.values(), *gaps.values()) for label in each}, key=cntext.label_key)
    figure = make_subplots(rows=1, cols=max(len(origins), 1), shared_yaxes=True, subplot_titles=origins, horizontal_spacing=0.03)
    names = list(dict.fromkeys([*sets, *gaps]))
    for column, origin in enumerate(origins, 1):
        for layer, color in ((sets, HELD), (gaps, MISSING)):
            for name in names:
                for low, high in layer.get(name, {}).get(origin, ()):
                    span = f"{origin}:{low}-{high}" if high > low else f"{origin}:{low}"
                    bar = Bar(
                        y=[name], x=[high - low + 1], base=[low - 0.5], orientation="h", marker_color=color, hovertext=span,
                        hoverinfo="text", showlegend=False,
                    )  # fmt: skip
                    figure.add_trace(bar, row=1, col=column)
        bounds = [cn for layer in (sets, gaps) for each in layer.values() for ends in each.get(origin, ()) for cn in ends]
        if bounds and max(bounds) - min(bounds) < UNIT_TICK_LIMIT:
            figure.update_xaxes(dtick=1, row=1, col=column)
    # Set the range explicitly, or trailing rows without a bar would be cut off.
    rows = [max(len(names), 1) - 0.5, -0.5]
    figure.update_yaxes(type="category", categoryorder="array", categoryarray=names, range=rows)
    height = 90 + 26 * len(names)
    figure.update_layout(barmode="overlay", bargap=0.35, title=title, height=height, margin={"l": 10, "r": 10, "t": 60, "b": 20})
    return figure


def timeline(hops: Iterable[Mapping[str, Any]], title: str = "") -> Figure:
    """Plot a trace, with a row per store, a marker per event time and a line per message.

    Args:
        hops: Rows of `Lake.trace`, in time order. Lost and refused messages have the color of gaps.
        title: The title of the figure.

    Raises:
        UsageError: If plotly is not installed.

    >>> sent = {"at": "2026-01-05T09:00:00Z", "store": "PFS1", "what": "sent", "says": "sends it to PFS2", "message_id": "1"}
    >>> lost = {"at": "2026-01-05T09:15:00Z", "store": "PFS2", "what": "lost", "says": "does not get it", "message_id": "1"}
    >>> [drawn.mode for drawn in timeline([sent, lost]).data]
    ['lines', 'markers+text', 'markers+text']
    """
    try:
        from plotly.graph_objects import Figure, Scatter
    except ImportError:
        raise UsageError(NOT_INSTALLED) from None

    events = [{**hop, "at": _parse_time(hop["at"])} for hop in hops]
    stores = list(dict.fromkeys(hop["store"] for hop in events))
    figure = Figure()
    first: dict[str, Mapping[str, Any]] = {}
    for hop in events:
        message_id = hop.get("message_id")
        begin = first.setdefault(message_id, hop) if message_id else hop
        if begin["store"] != hop["store"]:
            line = {"color": _color([hop]), "width": 1.5, "dash": "dot" if _color([hop]) == MISSING else "solid"}
            ends = {"x": [begin["at"], hop["at"]], "y": [begin["store"], hop["store"]]}
            figure.add_trace(Scatter(**ends, mode="lines", line=line, hoverinfo="skip", showlegend=False))
    ordered = sorted(events, key=lambda hop: (hop["at"], stores.index(hop["store"])))
    for (at, store), group in groupby(ordered, itemgetter("at", "store")):
        simultaneous = list(group)
        figure.add_trace(Scatter(
            x=[at], y=[store], mode="markers+text", text=["<br>".join(hop["what"] for hop in simultaneous)],
            textposition="top center" if store == stores[0] else "bottom center", cliponaxis=False,
            marker={"color": _color(simultaneous), "size": 12, "symbol": "x" if _color(simultaneous) == MISSING else "circle"},
            hovertext=["<br>".join(hop["says"] for hop in simultaneous)], hoverinfo="x+text", showlegend=False,
        ))  # fmt: skip
    figure.update_yaxes(type="category", categoryorder="array", categoryarray=stores, range=[len(stores) - 0.3, -0.7])
    figure.update_layout(title=title, height=170 + 60 * len(stores), margin={"l": 10, "r": 30, "t": 60, "b": 20})
    return figure


def _parse_time(at: str | datetime) -> datetime:
    return datetime.fromisoformat(at) if isinstance(at, str) else at


def _color(hops: Iterable[Mapping[str, Any]]) -> str:
    return MISSING if {"lost", "refused"} & {hop["what"] for hop in hops} else HELD


def show(*figures: Figure) -> None:
    """Show figures in a notebook. Elsewhere do nothing, because each figure would open a browser."""
    shell = getattr(sys.modules.get("IPython"), "get_ipython", lambda: None)()
    if shell is not None:
        for figure in figures:
            figure.show()
