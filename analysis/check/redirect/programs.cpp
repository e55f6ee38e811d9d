// The functions of the C library that start a program or load a library. They find the file in the view of
// overlay.h, and a program stays in the view whatever environment it is given. Most of this also runs
// between vfork() and execve(), so it allocates on the stack.
#include <alloca.h>
#include <fcntl.h>
#include <sys/syscall.h>
#include <unistd.h>

#include <cerrno>
#include <cstdarg>
#include <cstdio>
#include <cstdlib>
#include <cstring>

#include "analysis/check/redirect/overlay.h"
#include "analysis/check/redirect/replaced.h"

namespace lockstep::check {
namespace {

using Name = const char*;
using Words = char* const*;

/// The entries of an environment that keep a program in the view.
class ViewVariables {
 public:
  /// Keeps the other libraries that `environment` preloads.
  explicit ViewVariables(Words environment)
      : entries{Path("LD_PRELOAD=", own_library()), Path("LOCKSTEP_CHECK_DIRECTORY=", work_directory()),
                Path("LOCKSTEP_CHECK_JOURNAL=", journal_file())} {
    for (; environment != nullptr && *environment != nullptr; ++environment) {
      if (!has_name_of(entries[0], *environment)) continue;
      const Name others = std::strchr(*environment, '=') + 1;
      const bool has_own = std::strstr(others, own_library()) != nullptr;
      entries[0] = has_own ? Path(*environment) : Path(entries[0].text, ":", others);
    }
  }

  [[nodiscard]] bool replaces(Name entry) const {
    return has_name_of(entries[0], entry) || has_name_of(entries[1], entry) || has_name_of(entries[2], entry);
  }

  Path entries[3];

 private:
  static bool has_name_of(const Path& own, Name entry) {
    return std::strncmp(own.text, entry, std::strcspn(own.text, "=") + 1) == 0;
  }
};

/// Calls `start` with a copy of `environment` that has the ViewVariables.
template <typename Start>
int start_in_view(Words environment, Start start) {
  if (!has_overlay()) return start(environment);
  ViewVariables variables(environment);
  std::size_t count = 0;
  while (environment != nullptr && environment[count] != nullptr) ++count;
  auto** const copy = static_cast<char**>(alloca((count + 4) * sizeof(char*)));
  char** end = copy;
  for (std::size_t i = 0; i < count; ++i)
    if (!variables.replaces(environment[i])) *end++ = environment[i];
  for (Path& entry : variables.entries) *end++ = entry.text;
  *end = nullptr;
  return start(copy);
}

/// Puts the ViewVariables back into this process's environment, which the script may have cleared. system()
/// and popen() pass that environment to a shell.
void restore_own_variables() {
  if (!has_overlay()) return;
  ViewVariables variables(environ);
  for (Path& entry : variables.entries) {
    char* const value = std::strchr(entry.text, '=') + 1;
    value[-1] = '\0';
    const Name current = std::getenv(entry.text);
    if (current == nullptr || std::strcmp(current, value) != 0) ::setenv(entry.text, value, 1);
  }
}

/// Sets `real` to the path for the kernel. That is `name` itself if it leads to the same file outside the
/// view, because programs and libraries find their other files through it.
bool locate(Name name, Path& real) {
  real = Path(name);
  if (!has_overlay() || name[0] == '\0') return true;
  Place place;
  if (!resolve(AT_FDCWD, name, true, place)) return false;
  struct stat outside {};
  const bool is_same = ::syscall(SYS_newfstatat, AT_FDCWD, name, &outside, 0) == 0 &&
                       outside.st_dev == place.status.st_dev && outside.st_ino == place.status.st_ino;
  return (is_same && place.status.st_mode != 0) || prepare(place, Use::inspect, real);
}

/// As locate(), but searches PATH for a name without a slash.
bool locate_command(Name name, Path& real) {
  if (!has_overlay() || std::strchr(name, '/') != nullptr) return locate(name, real);
  const Name path = std::getenv("PATH");
  for (Name rest = path != nullptr ? path : "/bin:/usr/bin";; ++rest) {
    const std::size_t size = std::strcspn(rest, ":");
    Path directory(size == 0 ? "." : "");
    directory.append(rest, size);
    const Path candidate(directory.text, "/", name);
    struct stat status {};
    if (::stat(candidate.text, &status) == 0 && S_ISREG(status.st_mode) &&
        ::access(candidate.text, X_OK) == 0)
      return locate(candidate.text, real);
    rest += size;
    if (*rest == '\0') break;
  }
  errno = ENOENT;
  return false;
}

/// Calls `start` with the arguments of execl() as an array. `rest` then continues after them.
template <typename Start>
int start_with_list(Name first, va_list& rest, Start start) {
  std::size_t count = 1;
  va_list counted;
  va_copy(counted, rest);
  for (Name each = first; each != nullptr; each = va_arg(counted, Name)) ++count;
  va_end(counted);
  auto** const words = static_cast<char**>(alloca(count * sizeof(char*)));
  words[0] = const_cast<char*>(first);
  for (std::size_t i = 1; i < count; ++i) words[i] = va_arg(rest, char*);
  return start(words);
}

/// Returns the path that dlopen() must load for `name`. If that is a redirected path, it is never freed.
[[gnu::noinline]] Name locate_library(Name name) {
  Path real;
  const bool is_path = name != nullptr && std::strchr(name, '/') != nullptr;
  return is_path && locate(name, real) && std::strcmp(name, real.text) != 0 ? ::strdup(real.text) : name;
}

}  // namespace

LOCKSTEP_REPLACE(int, execve, Name name, Words words, Words environment) {
  Path real;
  if (!locate(name, real)) return -1;
  return start_in_view(environment, [&](Words variables) {
    return static_cast<int>(::syscall(SYS_execve, real.text, words, variables));
  });
}
LOCKSTEP_REPLACE(int, execvpe, Name name, Words words, Words environment) {
  Path real;
  if (!locate_command(name, real)) return -1;
  return start_in_view(
      environment, [&](Words variables) { return LOCKSTEP_ORIGINAL(execvpe)(real.text, words, variables); });
}
LOCKSTEP_REPLACE(int, fexecve, int file, Words words, Words environment) {
  return start_in_view(environment,
                       [&](Words variables) { return LOCKSTEP_ORIGINAL(fexecve)(file, words, variables); });
}
LOCKSTEP_REPLACE(int, execv, Name name, Words words) { return replaced_execve(name, words, environ); }
LOCKSTEP_REPLACE(int, execvp, Name name, Words words) { return replaced_execvpe(name, words, environ); }

LOCKSTEP_REPLACE(int, execl, Name name, Name first, ...) {
  va_list rest;
  va_start(rest, first);
  const int result = start_with_list(first, rest, [&](Words words) { return replaced_execv(name, words); });
  va_end(rest);
  return result;
}
LOCKSTEP_REPLACE(int, execlp, Name name, Name first, ...) {
  va_list rest;
  va_start(rest, first);
  const int result = start_with_list(first, rest, [&](Words words) { return replaced_execvp(name, words); });
  va_end(rest);
  return result;
}
LOCKSTEP_REPLACE(int, execle, Name name, Name first, ...) {
  va_list rest;
  va_start(rest, first);
  const int result = start_with_list(
      first, rest, [&](Words words) { return replaced_execve(name, words, va_arg(rest, Words)); });
  va_end(rest);
  return result;
}

LOCKSTEP_REPLACE(int, posix_spawn, pid_t* child, Name name, const void* actions, const void* attributes,
                 Words words, Words environment) {
  Path real;
  if (!locate(name, real)) real = Path(name);  // `actions` may change the working directory
  return start_in_view(environment, [&](Words variables) {
    return LOCKSTEP_ORIGINAL(posix_spawn)(child, real.text, actions, attributes, words, variables);
  });
}
LOCKSTEP_REPLACE(int, posix_spawnp, pid_t* child, Name name, const void* actions, const void* attributes,
                 Words words, Words environment) {
  Path real;
  if (!locate_command(name, real)) real = Path(name);
  return start_in_view(environment, [&](Words variables) {
    return LOCKSTEP_ORIGINAL(posix_spawnp)(child, real.text, actions, attributes, words, variables);
  });
}

LOCKSTEP_REPLACE(int, system, Name command) {
  restore_own_variables();
  return LOCKSTEP_ORIGINAL(system)(command);
}
LOCKSTEP_REPLACE(FILE*, popen, Name command, Name mode) {
  restore_own_variables();
  return LOCKSTEP_ORIGINAL(popen)(command, mode);
}

// This must compile to a jump, as it does with -O2: dlopen() searches the RUNPATH of its return address.
LOCKSTEP_REPLACE(void*, dlopen, Name name, int flags) {
  return LOCKSTEP_ORIGINAL(dlopen)(locate_library(name), flags);
}

}  // namespace lockstep::check
