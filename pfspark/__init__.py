r"""Replicate Delta tables, mail and documents between sites, with Exchange public folder replication on Apache Spark.

Stores hold replicas of folders, and every replica accepts writes. Stores exchange sets of change numbers to detect missing
changes and backfill them from the best source. Replication runs in rounds on a lake: a directory or schema of Delta tables.

To keep the tables of a schema equal at several sites, see `Lake.replicate` and `pfspark docs replicate`.

Create a lake with two stores and a replicated folder:

    from pfspark import Lake
    lake = Lake.create("/data/lake")
    lake.organization(profile="exchange_2007")
    lake.store("PFS1", "Redmond")
    lake.store("PFS2", "Redmond")
    lake.folder_create("PFS1", "/Sales", ["PFS1", "PFS2"])

Post an item and send it at once:

    lake.post("PFS1", "/Sales", "Subject: hello\r\n\r\nHello.", name="hello")
    lake.run(flush=True)
    lake                                       # status summary; a table in a notebook

Query the current state or an earlier round as DataFrames:

    lake.state().show()                        # change numbers of each replica
    lake.gaps(as_of=1).show()                  # missing changes after round 1
    lake.why("hello", folder="/Sales", store="PFS2").show(truncate=False)
    lake.trace("hello", folder="/Sales").show(truncate=False)

Simulate an outage without modifying the lake:

    from datetime import timedelta
    post = {"store": "PFS1", "folder": "/Sales"}
    outage = [{"at": "0m", "down": ["PFS2"]}, {"at": "1h", "post": post}, {"at": "12h", "up": ["PFS2"]}]
    lake.whatif({"steps": outage}, until=timedelta(days=2)).show()

See `pfspark docs python-api` and `pfspark.lake.Lake` for the API, and `pfspark --help` for the commands.
"""

import warnings
from typing import TYPE_CHECKING

__all__ = ["Lake", "cnset", "cntext", "errors"]

# PySpark checks the version of pandas in `lit`, `udf`, `mapInArrow` and its Spark Connect client, although pfspark passes it no
# pandas data. The modules that convert a user's pandas data still warn.
warnings.filterwarnings(
    "ignore",
    "PySpark does not yet fully support pandas",
    FutureWarning,
    r"pyspark\.(testing\.utils|sql\.(udf|pandas\.functions|connect\.(udf|utils)))$",
)

if TYPE_CHECKING:
    from pfspark import cnset, cntext, errors
    from pfspark.lake import Lake
else:

    def __getattr__(name: str) -> object:
        # Exports load on first use, so that importing the package does not import PySpark.
        from importlib import import_module

        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return import_module("pfspark.lake").Lake if name == "Lake" else import_module(f"pfspark.{name}")
