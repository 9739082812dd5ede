"""Run a graph on Spark. Callers use `evaluator`, and `scheduler` chooses how each step runs."""
