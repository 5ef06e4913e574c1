# shellcheck shell=bash disable=SC2154 # demo.sh sets lab, logs and sites
# The steps of `deploy/demo.sh --drive`: a vehicle passes the four sites on a ring road, and uses both example services.

# A cell takes 12 s, with four measurements a second. The radio hands over where the next site is 3 dB stronger.
STEPS_PER_CELL=48
HANDOVER_STEP=27
SERVICES=(profiler recognition)

in_car() { "$lab" vehicle exec car "$@"; }

# container_field NAME FIELD
container_field() { in_site s1 ps --json | jq -r --arg name "$1" ".[] | select(.name == \$name) | .$2"; }

build_services() {
  step "build the example services' images (the recognition service downloads Python and a model)"
  local service
  for service in "${SERVICES[@]}"; do "deploy/examples/$service/image.sh" "$logs/$service.tar"; done
}

enrol_vehicle() {
  step "a vehicle in the cell of s1, enrolled in the mesh"
  "$lab" vehicle add car s1
  client=$(in_car godwit-client init --key "$logs/client.key" | grep -oE '[0-9a-f]{64}')
  in_site s1 client enroll "$client" --name car
}

deploy_services() {
  step "deploy driver-behaviour profiling and image recognition at s1, for that vehicle"
  local site service
  # A site without an image would fetch it during its first handoff.
  for site in "${sites[@]}"; do
    for service in "${SERVICES[@]}"; do "$lab" exec "$site" docker load --quiet <"$logs/$service.tar" >/dev/null; done
  done
  in_site s1 deploy --name profiler --cpus 0.2 --memory 32m --client "$client" godwit-profiler:latest
  in_site s1 deploy --name recognition --cpus 0.5 --memory 512m --client "$client" godwit-recognition:latest
}

# signals POSITION SERVING: a modem's line at a position, in steps from s1. Cells are 150 m long, antennas stand 20 m from
# the road, and the path loss has an exponent of 3.5 and 2 dB of noise.
signals() {
  awk -v at="$1" -v steps="$STEPS_PER_CELL" -v serving="$2" -v seed="$RANDOM" 'BEGIN {
    srand(seed)
    for (site = 0; site < 4; site++) {
      cells = (at / steps - site + 4) % 4
      if (cells > 2) cells = 4 - cells
      printf "s%d=%.1f ", site + 1, -29 - 35 * log(sqrt((150 * cells) ^ 2 + 20 ^ 2)) / log(10) + 4 * rand() - 2
    }
    print "serving=" serving
  }' >&"$modem"
}

# recognise: sends a test pattern to the recognition service.
recognise() { in_car curl -sf -m 20 --noproxy '*' --data-binary "@$logs/frame.ppm" "http://$recognition:8000/"; }

is_served() {
  signals 0 s1
  recognise >/dev/null
}

# driver_report: sets `report` to the simulated driver's counts, and its longest wait since the last report.
driver_report() {
  if ! { [[ -n ${DRIVER[1]:-} ]] && echo >&"${DRIVER[1]}" && read -r -t 10 -u "${DRIVER[0]}" report; }; then
    die "the driver's connection or its model is broken"
  fi
}

start_vehicle() {
  step "godwit-client in the vehicle, with its modem's signals on standard input"
  mkfifo "$logs/modem"
  setsid "$lab" vehicle exec car godwit-client run --key "$logs/client.key" --genesis "$logs/genesis.toml" \
    --socket "$logs/client.sock" --source stdin <>"$logs/modem" >"$logs/car.log" 2>&1 &
  disown
  exec {modem}<>"$logs/modem"
  awk 'BEGIN { print "P3 64 64 255"; for (i = 0; i < 64 * 64; i++) print (int(i / 8) + int(i / 512)) % 2 ? "255 255 255" : "0 0 0" }' \
    >"$logs/frame.ppm"
  recognition=$(container_field recognition address)
  until_true 90 "the recognition service answers the vehicle" is_served
  in_car godwit-client status --socket "$logs/client.sock"
  coproc DRIVER { exec "$lab" vehicle exec car "$profiler" drive "$(container_field profiler address):7000" ada; }
  driver_report
}

# owners: the sites of both services, as "s1 s1".
owners() { in_site s1 ps --json | jq -r 'sort_by(.name) | map(.owner_name) | join(" ")'; }

pass_four_sites() {
  step "the drive: a cell every 12 s, a sample every 5 ms on one TCP connection, and a camera frame in each cell"
  local cell number from to serving handover before after frame
  read -r -a after <<<"$(owners)"
  for cell in 0 1 2 3; do
    from=${sites[cell]} to=${sites[(cell + 1) % 4]} serving=$from before=("${after[@]}")
    for ((number = 1; number <= STEPS_PER_CELL; number++)); do
      if ((number == HANDOVER_STEP)); then
        handover=$("$lab" vehicle handover car "$to")
        serving=$to
      fi
      signals $((cell * STEPS_PER_CELL + number)) "$serving"
      sleep 0.24
    done
    driver_report
    read -r -a after <<<"$(owners)"
    frame=$(recognise) || die "the recognition service does not answer in the cell of $to"
    printf '%s -> %s  address %s  radio gap %s ms  interruption %s ms  profiler %s -> %s  recognition %s -> %s, frame %s\n' \
      "$from" "$to" "$(jq -r .address <<<"$handover")" "$(jq .gap_ms <<<"$handover")" "$(jq .longest_wait_ms <<<"$report")" \
      "${before[0]}" "${after[0]}" "${before[1]}" "${after[1]}" "$(jq .images <<<"$frame")"
  done

  step "the connection was never broken, and the service confirmed the driver's model after every sample"
  driver_report
  jq -r '"\(.samples) samples over TCP, \(.beacons) beacons over UDP"' <<<"$report"
  echo "the last frame, a chequerboard: $frame"
  in_site s1 offers
  in_site s1 offers --json | jq -e 'any(.state == "done")' >/dev/null || die "no container has followed the vehicle"
}
