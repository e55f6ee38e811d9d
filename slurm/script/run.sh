#!/bin/bash
# shellcheck disable=SC2034,SC2154 # A part of the batch script (slurm/script.cpp), embedded without these two lines.

# ---- What the ranks run: `lockstep run`. The script saves and resumes by itself, so its progress is read from the files below
# $checkpoints. Logs and partial checkpoints must not count, or a job that always fails would restart forever.
is_log() { # or another file that is no checkpoint
  case /$1 in
    */.metadata) return 1 ;;
    */.* | */wandb/* | */mlruns/* | */__pycache__/* | */core | */core.[0-9]* | *tfevents*) ;;
    *.log | *.log.* | *.out | *.err | *.csv | *.tsv | *.jsonl | *.yaml | *.yml | *.db | *.png | *.jpg | *.lock | *.pid) ;;
    */outcome.json | */summary.json | */status.json* | */script.json | */doctor.json) ;;
    */metrics*.json | */log*.json | *[._-]log.json | *trace.json*) ;;
    *.json | *.pt | *.pth | *.ckpt | *.safetensors | *.bin | *.pkl) return 1 ;;
    *) # other text, unless it is a single line such as a step number
      grep -qI . -- "$checkpoints/$1" && [[ /$1 =~ [/._-]logs?([._-][^/]*)?$ || $(grep -c -m 2 '' -- "$checkpoints/$1") = 2 ]] ;;
  esac
}

is_partial_directory() { # torch.distributed.checkpoint and transformers.Trainer write one file last
  local shards=("$1"/*.distcp) states=("$1"/rng_state*.pth)
  if [ -e "${shards[0]}" ]; then
    [ ! -s "$1/.metadata" ]
  else
    [[ (-e ${states[0]} || -e $1/checkpoint-is-incomplete.txt) && ! -s $1/trainer_state.json ]]
  fi
}

is_partial_file() { # has a temporary name, or is a ZIP archive of torch.save() without its end record
  [[ /$1/ =~ \.(tmp|temp|part|partial|incomplete)[/._-]|/tmp([_-]|[a-z0-9_]{8}/)|[_-]tmp/ ]] || {
    head -c 4 -- "$checkpoints/$1" | grep -qa $'^PK\3\4' && ! tail -c 22 -- "$checkpoints/$1" | grep -qa $'^PK\5\6'
  }
}

# Prints "IDENTITY<tab>FILE" for the newest checkpoint files. Saving the same step or the same small file again keeps the identity.
checkpoint_files() {
  local time size file path identity directory='' partial=''
  local -A seen=()
  while ((${#seen[@]} < 8)) && read -rd '' time size file; do
    path=$checkpoints/$file
    if [ "${path%/*}" != "$directory" ]; then
      directory=${path%/*} partial=''
      ! is_partial_directory "$directory" || partial=1
    fi
    [ -z "$partial" ] || continue
    identity=''
    [[ ! /$file =~ /checkpoint-[0-9]+/|[/._-]step[=_-]?[0-9]{2,} ]] || identity=${BASH_REMATCH[0]}
    if [[ $identity && ${seen[$identity]:-} ]] || is_log "$file" || is_partial_file "$file"; then continue; fi
    [ -n "$identity" ] || if ((size < 1 << 20)); then identity=$(cksum <"$path"); else identity="$time $size"; fi
    [ -n "${seen[$identity]:-}" ] || printf '%s\t%s\n' "$identity" "${file//$'\n'/?}"
    seen[$identity]=1
  done < <(find "$checkpoints/" -type f ! -empty -printf '%T@ %s %P\0' | sort -znr)
} 2>/dev/null

newest() { checkpoint_files | sed -n '1s/^[^\t]*\t//p' | grep .; }

progress() { # changes with each new checkpoint, unless the script saved it without a new optimizer step
  local step digest='' old_step=''
  step=$(tac -- "$run/metrics.jsonl" 2>/dev/null | grep -m 1 '"event": *"step"' | tr -d ' ')
  [ ! -f "$run/.progress" ] || read -r old_step digest <"$run/.progress"
  if [ -z "$step" ] || [ "$step" != "$old_step" ]; then
    digest=$(checkpoint_files | cut -f 1 | sort | cksum)
    echo "${step:-none} $digest" >"$run/.progress"
  fi
  echo "$digest"
}
no_progress_hint="check the log above, and that the script saves in $checkpoints (--checkpoints) within one time limit"

run_doctor() { run_ranks doctor --for-script "$@"; }
run_training() { run_ranks run --run-dir "$run" "${settings[@]}" "${script[@]}"; }

is_final() { # whether `code` ends the job
  ((code != 0)) || return 0
  if [ "$(outcome status)" != failed ] || ! grep -qs '"error": "the script exited' "$run/outcome.json"; then # not the script's own sys.exit()
    case $code in
      2) ;; # an exception in the script
      5) ! retries_device_error || return 1 ;;
      4 | 73 | 75 | 77) return 1 ;;
      *) [ "$(outcome status)" = failed ] && ((code < 128)) || return 1 ;;
    esac
  fi
  # A script may turn the loss of a node into any exception or exit code.
  ((${#active[@]} > 1)) || return 0
  short_probe "${active[@]}"
  ((${#silent[@]} == 0 || ${#silent[@]} == ${#active[@]}))
}
