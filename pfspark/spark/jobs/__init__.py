"""The threads, labels, progress and cancellation of Spark jobs."""
