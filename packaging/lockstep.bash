# Completion of `lockstep` in bash, and through `_lockstep` in zsh. Commands, options and recipes come from the program's own help, so they
# are always those of the program that is installed.

# The names that a help text lists, each before its summary, from the line that begins with $1 to the next empty one or the next usage.
_lockstep_names() {
  sed -nE "/^ *(usage: )?$1/,/^(\$| *lockstep )/{/^ *lockstep /d;s/^ {2,}([a-z][a-z0-9_-]*) +.*/\\1/p}"
}

_lockstep() {
  local program=${COMP_WORDS[0]} current=${COMP_WORDS[COMP_CWORD]} first=${COMP_WORDS[1]} second=${COMP_WORDS[2]} words=""
  local command=("$first")
  COMPREPLY=()
  if [ "$COMP_CWORD" -eq 1 ]; then
    words="--help --version $("$program" --help 2>/dev/null | _lockstep_names commands:)"
  else
    # Which words make up the command: "bench step", "data import idx".
    case $first in
      bench) [ "$COMP_CWORD" -le 2 ] || command+=("$second") ;;
      data)
        [ "$COMP_CWORD" -le 2 ] || command+=("$second")
        [ "$COMP_CWORD" -le 3 ] || command+=("${COMP_WORDS[3]}")
        ;;
    esac
    case "${current:0:1} ${command[*]}" in
      "- data info"*) ;;
      -*) words=$("$program" "${command[@]}" --help 2>/dev/null | grep -oE -- '(^|[ ,])--[a-z][a-z-]*' | tr -d ' ,' | awk '!seen[$0]++') ;;
      *" bench") words=$("$program" bench --help 2>/dev/null | _lockstep_names "lockstep bench NAME") ;;
      *" data") words="import generate info" ;;
      *" data import" | *" data generate") words=$("$program" data --help 2>/dev/null | _lockstep_names "lockstep data $second") ;;
      *) # The first word of a command that takes a recipe.
        if [ "$COMP_CWORD" -eq $((${#command[@]} + 1)) ] && "$program" "${command[@]}" --help 2>/dev/null | grep -qF CONFIG.yaml; then
          words=$("$program" --help 2>/dev/null | sed -n 's/^bundled configs: //p' | tr -d ,)
          # The shell offers files only if nothing else matches, so a recipe would hide models with the same prefix.
          if compgen -W "$words" -- "$current" >/dev/null; then
            while read -r word; do COMPREPLY+=("$word"); done < <(compgen -f -- "$current" | grep -E '\.(py|yaml)$')
          fi
        fi
        ;;
    esac
  fi
  # Files complete what is no word of ours.
  while read -r word; do COMPREPLY+=("$word"); done < <(compgen -W "$words" -- "$current")
}
