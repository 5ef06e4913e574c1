#!/bin/bash
# Publishes each line with QoS 1, and prints what a subscriber gets: client.sh HOST.
set -e
mosquitto_sub -h "$1" -i reader -q 1 -t numbers -c -E
setpriv --pdeathsig KILL mosquitto_sub -h "$1" -i reader -q 1 -t numbers -c &
exec mosquitto_pub -h "$1" -i writer -q 1 -t numbers -l
