#!/usr/bin/env bash
# Prints the software bill of materials of a package, as CycloneDX: what is compiled or bundled into its programs.
#
#   LIBNET_VERSION=VERSION sbom.sh godwit|godwit-client VERSION ARCH
set -euo pipefail
cd "$(dirname "$0")/../.."
package=$1 version=$2 arch=$3
# shellcheck source=deploy/criu/lib.sh
. deploy/criu/lib.sh

# Each of the following prints lines of TYPE|NAME|VERSION|LICENCE, with the type of a package URL.
crates() {
  local machine=${arch/amd64/x86_64}
  cargo tree --frozen --package "$package" --target "${machine/arm64/aarch64}-unknown-linux-gnu" --edges normal,no-proc-macro \
    --prefix none --format '{p}|{l}' | sed -En '/^godwit/d; s/ \(\*\)$//; s, */ *, OR ,g; s/^([^ ]+) v([^ |]+)[^|]*/cargo|\1|\2/p'
}

dashboard() {
  jq -r '.packages | to_entries[] | select(.key != "" and (.value.dev or .value.optional | not))
    | "npm|\(.key | sub(".*node_modules/"; ""))|\(.value.version)|\(.value.license // "")"' node/interface/dashboard/package-lock.json
}

components() {
  crates
  [[ $package == godwit ]] || return 0
  dashboard
  echo "generic|criu|$CRIU_VERSION|GPL-2.0-only"
  echo "generic|libnet|${LIBNET_VERSION:?}|BSD-2-Clause"
}

components | sort -u | jq -Rn --arg name "$package" --arg version "$version" '
  def component($type; $name; $version; $expression):
    {type: "library", $name, $version, purl: "pkg:\($type)/\($name | sub("@"; "%40"))@\($version | @uri)"}
    + if $expression == "" then {} else {licenses: [{$expression}]} end;
  {
    bomFormat: "CycloneDX", specVersion: "1.5", version: 1,
    metadata: {component: (component("generic"; $name; $version; "Apache-2.0") | .type = "application")},
    components: [inputs | split("|") | component(.[0]; .[1]; .[2]; .[3])]
  }'
