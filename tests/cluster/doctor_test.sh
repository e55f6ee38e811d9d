#!/usr/bin/env bash
# doctor_test.sh SLOW_LINK LOCKSTEP: `lockstep doctor` on four emulated hosts finds what was broken there, and nothing where all is well.
# The speed of ranks does not count here: all hosts share the cores of this machine.
set -euo pipefail

if [ "$1" != inside ]; then
  "$1" --check
  work=$(mktemp -d)
  trap 'rm -rf "$work"' EXIT
  "$1" --hosts 4 --mbit 400 -- bash "$0" inside "$2" "$work"
  exit
fi

lockstep=$2 work=$3
cd "$work"
mkdir runs scratch data
export XDG_STATE_HOME=$work/state

doctor() { # expected exit code, then arguments
  local expected=$1 code=0
  shift
  timeout -k 5 70 mpirun -n 4 "$lockstep" doctor --run-dir runs --scratch scratch --json found.json "$@" >out.txt 2>&1 || code=$?
  cat out.txt
  [ "$code" = "$expected" ] || [ "$expected" = any ] || { echo "exit code $code instead of $expected"; exit 1; }
}
expect() { # text that must stand in the output
  grep -qF -- "$1" out.txt || { echo "missing: $1"; exit 1; }
}

# A small recipe and its data.
for _ in $(seq 60); do echo "to be or not to be that is the question."; done >text.txt
"$lockstep" data import text --input text.txt --output data/text.h5 >/dev/null
cat >recipe.yaml <<'YAML'
model: {name: gpt2, gpt2: {layers: 1, heads: 2, width: 16}}
data: {files: [data/text.h5], context: 8}
batch: {global: 16, microbatch: 2}
train: {steps: 4}
YAML

echo "== all is well"
doctor any recipe.yaml
for check in ranks interfaces "run folder" scratch data; do
  grep -qE "^ok +$check " out.txt || { echo "false alarm: $check"; exit 1; }
done
grep -qE "^note +links +6 of 6 pair" out.txt # below 1 Gbit/s

echo "== one slow link of six, data that n3 cannot read, a full scratch disk on n2"
ip link add slow2 netns n2 type veth peer name slow4 netns n4
for end in "2 4" "4 2"; do
  read -r here there <<<"$end"
  ip -n "n$here" link set "slow$here" up
  ip -n "n$here" route add "10.77.0.$there/32" dev "slow$here" src "10.77.0.$here"
  tc -n "n$here" qdisc add dev "slow$here" root tbf rate 40mbit burst 131072 latency 100ms
done
on n3 "mount -t tmpfs tmpfs '$work/data'"
on n2 "mount -t tmpfs -o size=1m tmpfs '$work/scratch'"
SLURM_JOB_ID=1 doctor 77 recipe.yaml
expect "n2-n4"
expect "--exclude=n4"
expect "n3: there is no file 'data/text.h5'"
expect "n2: cannot write in '$work/scratch': No space left on device"
grep -q "^n4 " state/lockstep/bad-nodes || { echo "n4 was not remembered"; exit 1; }

echo "== messages go to the bridge of a container system, which has the same address on every host"
for host in n1 n2 n3 n4; do
  ip -n $host link add docker0 type bridge
  ip -n $host addr add 172.17.0.1/16 dev docker0
  ip -n $host link set docker0 up
done
OMPI_MCA_btl_tcp_if_include=docker0 doctor 77 --time-limit 15
expect "docker0, which cannot reach other nodes"
expect "OMPI_MCA_btl_tcp_if_include=eth0"
