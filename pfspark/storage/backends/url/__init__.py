"""The parts that read a lake at a URL whose files the driver can open. They save requests, each of which is billed."""
