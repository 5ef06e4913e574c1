#!/usr/bin/env bash
# Builds the image godwit-recognition:latest for `docker load` or `godwit load`, and prints its ID:
#
#     deploy/examples/recognition/image.sh OUT.tar
#
# Run it as root. It needs debootstrap and python3-venv, and no engine. It downloads Debian's Python, wheels from PyPI, and
# the model from Hugging Face.
set -euo pipefail
umask 022
here=$(dirname -- "$(readlink -f -- "$0")")
# shellcheck source=deploy/lib/debian.sh
. "$here/../../lib/debian.sh"
# shellcheck source=deploy/lib/image.sh
. "$here/../../lib/image.sh"

die() {
  echo "$0: $*" >&2
  exit 1
}

[ $# -eq 1 ] || { echo "usage: $0 OUT.tar" >&2; exit 2; }
((EUID == 0)) || die "run it as root: debootstrap needs that"
work=$(mktemp -d)
trap 'rm -rf --one-file-system -- "$work"' EXIT
root=$work/root

python3 -m venv "$work/tools" >&2 || die "cannot make a Python environment: apt-get install python3-venv"
install_wheels() { "$work/tools/bin/pip" install --quiet --no-compile --only-binary=:all: "$@" >&2; }
install_wheels 'onnx>=1.17,<2' 'safetensors>=0.4,<1' 'huggingface_hub>=0.26'
"$work/tools/bin/python" "$here/export.py" "$work/model" >&2

debian_root "$root" "$work/debootstrap.log" python3-minimal,libpython3-stdlib
# The wheels are those for the image's Python, which may differ from this machine's.
version=$(chroot "$root" python3 -c 'import sys; print("%d.%d" % sys.version_info[:2])')
install_wheels --target "$root/srv/lib" --python-version "$version" --platform "manylinux_2_28_$(uname -m)" \
  --platform "manylinux2014_$(uname -m)" --no-deps 'onnxruntime>=1.20,<2' 'numpy>=2,<3' 'pillow>=11'
mv "$work/model" "$root/srv/model"
install -t "$root/srv" "$here"/{hook,service,worker}.py
rm -rf --one-file-system "${root:?}"/{dev/*,var/cache/apt,var/lib/apt/lists,usr/share/{doc,info,locale,man}}

# ONNX Runtime's telemetry would keep an SQLite database open, and Godwit refuses to move a container with one.
image_pack "$work" "$1" godwit-recognition:latest deploy/examples/recognition/image.sh \
  '{"Entrypoint":["/usr/bin/python3","-B","/srv/service.py","/srv/model"],"Env":["PYTHONPATH=/srv/lib","OPENBLAS_NUM_THREADS=1","ORT_DISABLE_TELEMETRY=1"],"ExposedPorts":{"8000/tcp":{}}}'
