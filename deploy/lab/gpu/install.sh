#!/usr/bin/env bash
# install.sh jetson|card DRIVER NODE: runs in a site. /run/gpu/load has the GPU's load in thousandths.
# /dev/nvidia0 gets the number of NODE, a device that CRIU cannot dump while it is open.
set -euo pipefail
kind=$1 driver=$2 here=/opt/godwit/gpu
mkdir -p /run/gpu /etc/cdi
echo 0 >/run/gpu/load
: >/run/gpu/fail
echo "$driver" >/run/gpu/driver
rm -f /dev/nvidia0
mknod -m 666 /dev/nvidia0 c 10 "$(awk -v name="$3" '$2 == name { print $1 }' /proc/misc)"
library=/opt/driver-$HOSTNAME/libcuda.so.$driver
install -D "$here/libcuda.so.$driver" "$library"

if [[ $kind == jetson ]]; then
  echo '# R36 (release)' >/etc/nv_tegra_release
  mountpoint -q /sys/devices/platform || mount -t tmpfs tmpfs /sys/devices/platform
  ln -sfn /run/gpu /sys/devices/platform/gpu.0
else
  install -t /usr/local/lib "$here/libnvidia-ml.so.1"
  ldconfig
  install "$here/cuda-checkpoint.sh" /usr/local/bin/cuda-checkpoint
  install -D -t /opt/lib/godwit/criu-plugins "$here/cuda_plugin.so"
  mountpoint -q /proc/driver || mount -t tmpfs tmpfs /proc/driver
  mkdir -p /proc/driver/nvidia/gpus
fi

cat >/etc/cdi/nvidia.yaml <<YAML
---
cdiVersion: 0.5.0
kind: nvidia.com/gpu
devices:
  - { name: "0", containerEdits: { deviceNodes: [{ path: /dev/nvidia0 }] } }
  - { name: all, containerEdits: { deviceNodes: [{ path: /dev/nvidia0 }] } }
containerEdits:
  env: [NVIDIA_VISIBLE_DEVICES=void]
  mounts:
    - { hostPath: $library, containerPath: /usr/lib/nvidia/libcuda.so.$driver, options: [ro, nosuid, nodev, rbind, rprivate] }
  hooks:
    - { hookName: createContainer, path: $here/hook.sh, args: [hook, update-ldcache] }
    - { hookName: createContainer, path: $here/hook.sh, args: [hook, disable-device-node-modification] }
YAML
