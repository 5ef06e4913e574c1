#!/bin/bash
# Waits for a cloud's notice that this spot machine goes away, and drains the site before that time.
#
#   drain-on-notice.sh aws|gcp METADATA_URL [OPTION OF `godwit drain`...]
#
# Tested only against an imitation of the metadata services.
set -euo pipefail

if (($# < 2)) || [[ $1 != aws && $1 != gcp ]]; then
    echo "usage: $0 aws|gcp METADATA_URL [OPTION OF \`godwit drain\`...]" >&2
    exit 2
fi
cloud=$1 url=${2%/}
shift 2

# The seconds that are set aside for the delay of a poll.
MARGIN=3

ask() {
    curl --silent --fail --noproxy '*' --max-time 2 "$@"
}

# Each of these prints the seconds until the machine goes away, and fails while there is no notice.
seconds_aws() {
    local token notice end
    token=$(ask --show-error -X PUT -H 'X-aws-ec2-metadata-token-ttl-seconds: 60' "$url/latest/api/token") || return
    notice=$(ask -H "X-aws-ec2-metadata-token: $token" "$url/latest/meta-data/spot/instance-action") || return
    [[ $notice =~ \"time\":\ *\"([^\"]+)\" ]] && end=$(date -d "${BASH_REMATCH[1]}" +%s) || return
    echo $((end - $(date +%s)))
}

seconds_gcp() {
    [[ $(ask --show-error -H 'Metadata-Flavor: Google' "$url/computeMetadata/v1/instance/preempted") == TRUE ]] && echo 30
}

until left=$("seconds_$cloud"); do
    sleep 1
done
echo "this machine goes away in $left s" >&2
exec godwit drain --wait --deadline "$((left > MARGIN ? left - MARGIN : 1))s" "$@"
