"""A graph that is built again, as in every pull, reuses the plans of its probes."""

import gc
from weakref import ref

from pfspark.model.constants import MessageType
from pfspark.rules.receiving import of_types
from pfspark.spark.graph.dag import source
from pfspark.spark.graph.probes import plan_probes


def filters_of(rows, *types):
    output = of_types(rows, types=types)
    return plan_probes([output])[output].node.bindings["filters"]


def test_equal_filters_share_a_key_that_holds_no_input():
    released = ref(rows := source("first"))
    keys = {filters_of(rows, MessageType.STATUS)}
    assert filters_of(source("second"), MessageType.STATUS) in keys
    assert filters_of(rows, *MessageType) not in keys
    assert filters_of(of_types(rows, types=()), MessageType.STATUS) not in keys
    del rows
    gc.collect()
    assert released() is None
