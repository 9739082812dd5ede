"""The [schemas] of an organization file: their syntax, their plan and what `show` prints. No test here starts Spark."""

import pytest

from pfspark import Lake
from pfspark.config.schema_specs import SchemaSpec, TableSpec
from pfspark.errors import PfsparkError
from pfspark.lake.configuration.organizations import declaration_record, export_declaration
from pfspark.query.syncs.call_limits import CallLimits
from pfspark.sync.replicate.site_files import SiteFiles
from tests.support.output_validation import assert_declared

NOT_TO_AP = "no rows go to ap, which can still read those in this lake"
SALES = {
    "sites": ["eu", "us"],
    "exclude": ["tmp_*"],
    "erase_within": "90d",
    "tables": {
        "customers": {"key": "id", "writers": ["eu"], "columns": ["country", "id"]},
        "log": {"key": False},
        "products": {"key": ["kind", "sku"], "sites": ["ap", "eu", "us"]},
    },
}


@pytest.fixture
def lake(tmp_path):
    with Lake.create((tmp_path / "eu").as_uri(), lambda: pytest.fail("Spark is not needed")) as created:
        yield created


@pytest.fixture
def apply(lake, tmp_path):
    """Return a function that applies some schemas at eu, and returns the plan's entries about them."""
    hosts = {each: {"lake": str(tmp_path / each)} for each in ("eu", "us", "ap")}

    def apply(prune=False, **schemas):
        plan = lake.apply({"profile": "modern", "hosts": hosts, "schemas": schemas}, site="eu", prune=prune)
        return [(str(each.what), each.name, each.says) for each in plan.changes if each.of in ("schema", "table")]

    return apply


def test_plan_says_what_leaves_and_show_prints_the_file_back(lake, apply):
    assert apply(sales=SALES) == [
        ("add", "sales", f"{NOT_TO_AP}; tables that match tmp_* stay at their sites, and leave all lakes"),
        ("add", "sales.customers", f"{NOT_TO_AP}; no other columns leave this site"),
        ("add", "sales.log", NOT_TO_AP),
        ("add", "sales.products", None),
    ]
    shown = export_declaration(lake._context)
    assert shown["schemas"] == {"sales": SALES} and lake.apply(shown, prune=True).is_empty
    assert_declared(record := declaration_record(lake._context))
    assert record["schemas"]["sales.customers"] == {"key": "id", "writers": "eu", "columns": "country, id"}
    wider = {"sites": ["eu", "ap"], "columns": ["id", "name"]}
    effects = "rows start going to ap; no rows go to us, which can still read those in this lake"
    says = f"{effects}; these columns start leaving this site: name; these columns stop leaving this site: country"
    assert ("change", "sales.customers", says) in apply(sales={"tables": {"customers": wider}})


@pytest.mark.data_loss
def test_omitted_declarations_stay_until_they_are_pruned(lake, apply):
    apply(sales=SALES)
    for omitting in {}, {"sales": {}}, {"sales": {"tables": {"customers": {"key": "id"}}}}:
        assert {what for what, _, _ in apply(**omitting)} <= {"stays", "same"}
    lake.organization("main", suspended=True)
    assert export_declaration(lake._context)["schemas"] == {"sales": SALES}
    says = "rows start going to ap; all columns start leaving this site"
    assert ("remove", "sales.customers", says) in apply(prune=True)
    assert "schemas" not in export_declaration(lake._context) and apply(prune=True) == []


def test_names_are_read_as_people_write_them(lake, apply):
    apply(**{"/Sales": {"exclude": "Sales.TMP_*", "erase_within": False, "tables": {"sales.Orders": {"columns": ["ID", "id"]}}}})
    expected = {"exclude": ["tmp_*"], "erase_within": "off", "tables": {"orders": {"columns": ["id"]}}}
    assert export_declaration(lake._context)["schemas"] == {"sales": expected}


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"sites": ["eu", "uss"]}, "schemas.sales: sites: Unknown site 'uss'.*Did you mean 'us'"),
        ({"tables": {"t": {"column": ["id"]}}}, "tables.t: Unknown key 'column'.*Did you mean 'columns'"),
        ({"sites": []}, "The list is empty"),
        ({"sites": ["eu"], "writers": ["us"]}, "The writer us is not one of the sites"),
        ({"writers": ["eu"], "tables": {"t": {"sites": ["us"]}}}, "None of the schema's writers"),
        ({"tables": {"t": {"key": "id", "columns": ["v"]}}}, "The key column id is not one of the columns"),
        ({"tables": {"t": {"key": False, "columns": ["v"]}}}, "only if it has one writer"),
        ({"tables": {"t": {"key": True}}}, "or false for a table without a key"),
        ({"tables": {"t": {}, "T": {}}}, "are the same name"),
        ({"sites": ["EU"]}, "Did you mean 'eu'"),
        ({"tables": {"customers_*": {"columns": ["id"]}}}, "has a wildcard"),
        ({"tables": {"customers ": {"columns": ["id"]}}}, "an outer blank"),
        ({"exclude": "tmp_*, hr_*"}, "Give each pattern separately"),
        ({"include": [" fact_*"]}, "Give each pattern separately"),
        ({"tables": {"t": {"key": "region,id"}}}, r'a list, such as \["region", "id"\]'),
        ({"tables": {"t": {"columns": "id, name"}}}, r'a list, such as \["id", "name"\]'),
        ({"erase_within": "2d"}, "takes at least"),
    ],
)
def test_invalid_declaration_changes_nothing(lake, apply, settings, message):
    with pytest.raises(PfsparkError, match=message):
        apply(sales=settings)
    assert lake._context.organizations == []


def test_site_remembers_when_it_was_no_writer():
    spec = SchemaSpec()
    for seconds, writers, own in (1, "eu", None), (2, "us", None), (3, "ap", "eu"), (4, "ap", "eu"), (5, "eu", "us"):
        applied = SchemaSpec(writers=(writers,), tables={"t": TableSpec(writers=own and (own,))})
        spec = applied.replacing(spec, seconds * 1000)
    assert spec.stray_periods("other", "eu") == ((2, 5),) and spec.stray_periods("t", "eu") == ((2, 3), (5, None))
    assert spec.has_settings_of(applied) and len(spec.switches) == 4


def test_file_that_is_applied_again_after_a_restore_keeps_the_time_of_the_switch():
    by_eu, by_us = SchemaSpec(writers=("eu",)), SchemaSpec(writers=("us",))
    backup = by_eu.replacing(SchemaSpec(), 1000)
    published = by_us.replacing(backup, 2000)
    for lake in backup, SchemaSpec():
        merged = by_us.replacing(lake, 9000).continuing(published)
        assert merged.stray_periods("t", "eu") == ((2, None),) and merged.continuing(merged) == merged and merged.revision > 9000
    assert backup.continuing(published) == published


def files(site, **sites):
    """Return what a site knows if each file lists these sites for the table `t`, or declares nothing."""
    specs = {name: SchemaSpec(tables={"t": TableSpec(sites=(*each.split(),))}, revision=1) for name, each in sites.items()}
    return SiteFiles(site, {name: CallLimits(spec=specs.get(name, SchemaSpec())) for name in ("eu", "us", "ap")})


def test_narrowest_file_decides_and_a_third_site_removes_nobody():
    assert files("ap").allowed("t") == {"eu", "us", "ap"} and files("ap", eu="eu us", ap="eu us ap").allowed("t") == {"eu", "us"}
    assert [files(site, eu="eu us").may_remove("t", "ap") for site in ("eu", "us", "ap")] == [True, False, False]
    assert files("us", ap="eu us").may_remove("t", "ap")
    assert files("eu", eu="eu us", us="eu us", ap="eu").disagreeing() == ["ap"]
