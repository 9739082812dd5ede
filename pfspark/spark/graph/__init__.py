"""The graph of rules, which describes a round or a query before any of it runs."""
