"""Write to a store until the file size limit is reached, then try one more write. Argument: the file."""

import resource
import sys

from store.advice import DatabaseFile
from store.changes import Put
from store.database import Database
from store.errors import StoreFailed

database = Database(DatabaseFile(sys.argv[1]))
resource.setrlimit(resource.RLIMIT_FSIZE, (300_000, resource.RLIM_INFINITY))
number = 0
try:
    while True:
        database.commit([[Put("t", b"%d" % number, bytes(5000))]])
        number += 1
except StoreFailed as exc:
    print(number, exc)
resource.setrlimit(resource.RLIMIT_FSIZE, (resource.RLIM_INFINITY, resource.RLIM_INFINITY))
try:
    database.commit([[Put("t", b"later", b"")]])
except StoreFailed:
    print(len(database.read("t")))
    database.close()
