# shellcheck shell=bash
# Gives a site a pretend NVIDIA GPU. The directory gpu/ has its parts.

gpu_command() {
  [ $# -ge 2 ] && [ $# -le 4 ] && [[ $2 =~ ^(jetson|card)$ && ${3:-600} =~ ^[0-9]+$ && ${4:-fuse} =~ ^(fuse|loop-control)$ ]] ||
    die "gpu: SITE, jetson or card, and optionally a driver's number, and fuse or loop-control"
  check_machine
  running "$1" >/dev/null
  local built=$RUN/bin/gpu driver=${3:-600}
  [ -e "$built/image.tar" ] || gpu_build "$built"
  cc -O1 -shared -fPIC "-DVERSION=$driver" -Wl,-soname,libcuda.so.1 -o "$built/libcuda.so.$driver" "$LAB_HOME/gpu/cuda.c"
  "$LAB_HOME/lab" exec "$1" /opt/godwit/gpu/install.sh "$2" "$driver" "${4:-fuse}"
}

# gpu_build DIRECTORY: the parts that all sites share, and the image of a service.
gpu_build() (
  # shellcheck source=../../lib/image.sh
  . "$LAB_HOME/../lib/image.sh"
  work=$1/work programs=(/bin/{cat,ls,mknod,rm,sh,sleep})
  mkdir -p "$work"/root/{etc,tmp}
  cp -- "$LAB_HOME"/gpu/*.{sh,py} "$(dirname -- "${GODWIT_LAB_CRIU:-$("$LAB_HOME/../criu/build.sh")}")/cuda_plugin.so" "$1"
  cc -O1 -shared -fPIC -o "$1/libnvidia-ml.so.1" "$LAB_HOME/gpu/nvml.c"
  cc -O1 -o "$work/root/service" "$LAB_HOME/gpu/service.c"
  ldd "${programs[@]}" | grep -o '/[^ :]*' | sort -u | xargs cp --dereference --parents -t "$work/root"
  image_pack "$work" "$1/image.tar" gpu-service:latest deploy/lab/gpu '{"Entrypoint":["/service"],"Env":["PATH=/bin"]}' >/dev/null
  rm -r -- "$work"
)
