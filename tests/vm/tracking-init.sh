#!/bin/busybox sh
# shellcheck shell=dash
# The init of the small guest of tracking.sh. Its argument is the program with the tests.
export PATH=/usr/bin:/bin
/bin/busybox --install -s /bin
mount -t proc proc /proc
mount -t sysfs sys /sys
mount -t devtmpfs dev /dev
for module in /modules/*; do insmod "$module"; done
uname -r
mount -t ext4 /dev/vda /tmp
GODWIT_ROUNDS=16 "$1" --test-threads 1 --color never tracked_scans a_freeze_reads && echo "tracking has passed"
poweroff -f
