#!/bin/busybox sh
# shellcheck shell=dash
# The init of the guest of lab.sh. It mounts the disk, and leaves the guest to sshd. Its argument is the guest's address.
set -eu
export PATH=/bin
/bin/busybox --install -s /bin
mount -t proc proc /proc
mount -t devtmpfs dev /dev
for module in /modules/*; do insmod "$module"; done

mkdir /disk
mount -t ext4 /dev/vda /disk
while read -r type directory options; do
  mkdir -p "/disk$directory"
  mount -t "$type" -o "$options" "$type" "/disk$directory"
done <<MOUNTS
proc /proc rw
sysfs /sys rw
devtmpfs /dev rw
devpts /dev/pts rw
tmpfs /dev/shm rw
tmpfs /run mode=755
tmpfs /tmp rw
$(cat /cgroups)
MOUNTS
ln -s /proc/self/fd /dev/fd
mkdir /disk/run/sshd

hostname g2
ip link set lo up
ip link set eth0 up
ip address add "$1/24" dev eth0
echo 1 >/proc/sys/net/ipv4/ip_forward
exec switch_root /disk /usr/bin/tini -- /usr/sbin/sshd -D -e -o UsePAM=no
