#!/bin/sh
# Replaces make for zdtm.py, which calls `make --no-print-directory -C DIRECTORY TEST.ACTION`. The tests are compiled already.
set -eu
cd "$3"
test=${4%.*}
case $4 in
  *.pid) exec sh -c "exec $(grep -F "./$test " commands)" ;;
  *.cleanout) rm -rf --one-file-system -- "$test".pid* "$test".out* "$test".test* "$test".*.test ;;
esac
