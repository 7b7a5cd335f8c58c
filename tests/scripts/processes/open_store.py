"""Open a store, and print the error if it is locked. Argument: the file."""

import sys

from store.advice import DatabaseFile
from store.database import Database
from store.errors import StoreLocked

try:
    Database(DatabaseFile(sys.argv[1]))
except StoreLocked as exc:
    print(exc)
