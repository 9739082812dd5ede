"""Make commits durable, and find and set aside the files that a crash or a disk has damaged."""
