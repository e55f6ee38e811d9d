// Runs before main() in every program of a trial, and enters the view of overlay.h. A command that would
// submit, change or cancel a job ends here, as if it had succeeded, and is added to the file WORK/commands.
// It does not matter how the command was started, nor whether it is a wrapper script.
#include <fcntl.h>
#include <sys/auxv.h>
#include <sys/syscall.h>
#include <unistd.h>

#include <cstring>
#include <initializer_list>

#include "analysis/check/redirect/overlay.h"

namespace lockstep::check {
namespace {

using Name = const char*;
using Words = char* const*;

/// The commands of Slurm, PBS and LSF that can submit, change or cancel a job.
constexpr Name kJobCommands[] = {"sbatch",   "scancel", "scontrol", "srun", "salloc", "scrontab",
                                 "strigger", "qsub",    "qdel",     "bsub", "bkill"};

bool is_one_of(Name word, std::initializer_list<Name> choices) {
  for (const Name each : choices)
    if (word != nullptr && std::strcmp(word, each) == 0) return true;
  return false;
}

Name base_name(Name path) {
  const Name slash = std::strrchr(path, '/');
  return slash != nullptr ? slash + 1 : path;
}

/// Returns whether this call of a job command only prints information.
bool only_reads(Name command, Words arguments) {
  if (is_one_of(arguments[0], {"--version", "-V", "--help"})) return arguments[1] == nullptr;
  while (*arguments != nullptr && **arguments == '-') ++arguments;
  return is_one_of(command, {"scontrol"}) && is_one_of(*arguments, {"show", "ping"});
}

/// Returns whether `command` is one of the words of a command line, with or without a directory.
bool mentions(Name line, Name command) {
  for (Name at = std::strstr(line, command); at != nullptr; at = std::strstr(at + 1, command))
    if ((at == line || std::strchr(" /;&|'\"", at[-1]) != nullptr) &&
        std::strchr(" ;", at[std::strlen(command)]) != nullptr)
      return true;
  return false;
}

bool changes_jobs(Name program, Words arguments) {
  for (const Name command : kJobCommands) {
    if (is_one_of(program, {command})) return !only_reads(command, arguments);
    for (Words each = arguments; is_one_of(program, {"ssh"}) && *each != nullptr; ++each)
      if (mentions(*each, command)) return true;
  }
  return false;
}

/// Appends the command line to WORK/commands, and exits with code 0 instead of running the command.
[[noreturn]] void pretend_success(Name program, Words arguments) {
  Path line(program);
  bool parsable = false;
  for (; *arguments != nullptr; ++arguments) {
    line.append(" ", 1);
    line.append(*arguments, std::strcspn(*arguments, "\n"));
    parsable = parsable || is_one_of(*arguments, {"--parsable"});
  }
  line.text[line.size] = '\n';
  const Path commands(work_directory(), "/commands");
  const long file = ::syscall(SYS_openat, AT_FDCWD, commands.text, O_WRONLY | O_APPEND | O_CREAT, 0600);
  ::syscall(SYS_write, file, line.text, line.size + 1);
  const Name reply = parsable ? "0\n" : "Submitted batch job 0\n";  // callers such as submitit parse it
  if (is_one_of(program, {"sbatch"})) ::syscall(SYS_write, STDOUT_FILENO, reply, std::strlen(reply));
  ::_exit(0);
}

[[gnu::constructor]] void start_at_load(int count, Words words) {
  start_overlay();
  // NOLINTNEXTLINE(performance-no-int-to-ptr): the argument of execve()
  const auto file = reinterpret_cast<Name>(::getauxval(AT_EXECFN));
  if (!has_overlay() || file == nullptr || count < 1) return;
  Words arguments = words + 1;
  for (int i = 1; i <= 2 && i < count; ++i)  // a script follows its interpreter and at most one option
    if (is_one_of(words[i], {file})) arguments = words + i + 1;
  Place target;
  for (const Name path : {file, resolve(AT_FDCWD, file, true, target) ? target.path.text : file})
    if (changes_jobs(base_name(path), arguments)) pretend_success(base_name(path), arguments);
}

}  // namespace
}  // namespace lockstep::check
