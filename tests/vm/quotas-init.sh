#!/bin/busybox sh
# shellcheck shell=dash
# The init of the small guest of quotas.sh. Its argument is the program with the tests.
export PATH=/bin
/bin/busybox --install -s /bin
mount -t proc proc /proc
mount -t devtmpfs dev /dev
for module in /modules/*; do insmod "$module"; done
uname -r
tests=$1

# check TYPE DEVICE
check() {
  mount -t "$1" -o prjquota "$2" /var/tmp && "$tests" --include-ignored --test-threads 1 --color never && echo "passed on $1"
  umount -l /var/tmp
}

check ext4 /dev/vda
check xfs /dev/vdb
poweroff -f
