"""SQLite databases stay open, in WAL mode and with a rollback journal, and keep their locks and rows."""

import sqlite3
import subprocess
import sys

from lines import serve

WRITE = "import sqlite3; sqlite3.connect('/data/locked.db', timeout=0).execute('BEGIN IMMEDIATE')"
databases = {}
for name, mode in ("wal", "wal"), ("journal", "delete"), ("locked", "delete"):
    databases[name] = sqlite3.connect(f"/data/{name}.db", autocommit=True)
    databases[name].executescript(f"PRAGMA journal_mode = {mode}; CREATE TABLE written (n INTEGER PRIMARY KEY)")
databases["locked"].execute("BEGIN IMMEDIATE")


def check(number):
    for database in databases.values():
        database.execute("INSERT INTO written VALUES (?)", [number])
        assert database.execute("SELECT count(*) FROM written").fetchone() == (number,)
    if number % 10 == 0:
        # Closing a second connection would drop the first one's locks if SQLite took the file for another.
        for name in databases:
            other = sqlite3.connect(f"/data/{name}.db")
            assert other.execute("SELECT count(*) FROM written").fetchone() == (0 if name == "locked" else number,)
            assert other.execute("PRAGMA quick_check").fetchone() == ("ok",)
            other.close()
        assert b"locked" in subprocess.run([sys.executable, "-c", WRITE], check=False, capture_output=True).stderr


serve(check)
