#!/bin/sh
# manual.sh PROGRAM VERSION PAGE [EMULATOR]: prints lockstep(1), made from what the program says of itself and from the exit codes of
# docs/reference/run-files.md.
set -eu
program=$1 version=$2 page=$3 emulator=${4:-}
run() { ${emulator:+"$emulator"} "$program" "$@"; }

# As it stands, in the page's own characters: a backslash or a dot at the start of a line would be a command.
verbatim() { printf '.EX\n'; sed -e 's/\\/\\e/g' -e 's/-/\\-/g' -e 's/^\([.'\'']\)/\\\&\1/'; printf '.EE\n'; }
# The names that a help text lists, each before its summary.
names() { sed -nE "/^ *(usage: )?$1/,/^(\$| *lockstep )/{/^ *lockstep /d;s/^ {2,}([a-z][a-z0-9_-]*) +.*/\\1/p}"; }
command() {
  printf '.SS lockstep %s\n' "$*"
  text=$(run "$@" --help)
  printf '%s\n' "$text" | verbatim
}

cat <<END
.TH LOCKSTEP 1 "" "Lockstep $version" "User Commands"
.SH NAME
lockstep \\- data\\-parallel training of neural networks over MPI
.SH SYNOPSIS
.B lockstep
.I COMMAND
.RI [ OPTION ]...
.br
.B mpirun \\-n
.I RANKS
.B lockstep
.I COMMAND
.RI [ OPTION ]...
.SH DESCRIPTION
END
run --help | verbatim
echo '.SH COMMANDS'
for name in $(run --help | names 'commands:'); do
  command "$name"
  case $name in
    bench) for own in $(run bench --help | sed '/Examples:/,$d' | names lockstep); do command bench "$own"; done ;;
    data)
      for verb in import generate; do
        for own in $(run data --help | names "lockstep data $verb"); do command data "$verb" "$own"; done
      done
      ;;
  esac
done
cat <<END
.SH EXIT STATUS
.TS
tab(|);
l l.
END
# Rows of "| 2 | configuration |".
sed -nE 's/^\| ([0-9]+) \| (.*) \|$/\1|\2/p' "$page" | sed 's/`//g; s/-/\\-/g'
cat <<END
.TE
.SH SEE ALSO
.BR mpirun (1),
.BR srun (1)
END
