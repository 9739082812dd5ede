"""Access to the Delta tables at one location. `parts` chooses the parts for that location, and nothing else asks where it is.

The classes in `spark` serve a catalog schema or a URL with statements alone, and define what each part offers. Those in `local`
extend them with delta-rs, file locks and `fsync`. Those in `url` read a lake on an object store with few requests, and
those in `peer` another host's files.
"""
