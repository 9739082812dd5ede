"""Configure organizations, stores, links and hosts, one by one or from an organization file."""
