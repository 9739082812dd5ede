"""Access to the Delta tables at one location. `backend` chooses the parts for that location, and nothing else asks where it is.

The classes in `spark` serve a catalog schema or a URL with statements alone, and define what each part offers. Those in `local`
extend them with delta-rs, file locks and `fsync`. Those in `peer` read another host's files with few requests.
"""
