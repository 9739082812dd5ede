"""The parts of maintenance, repair and restore that concern the lakes of other hosts."""
