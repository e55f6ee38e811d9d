#include "data/io/partial_file.h"

#include <unistd.h>

#include <atomic>
#include <csignal>
#include <filesystem>
#include <random>
#include <utility>

#include <spdlog/fmt/fmt.h>

#include "core/system/output.h"

namespace lockstep::data {
namespace {

/// Entries are never removed, so that a signal handler can read the list at any time.
struct TemporaryName {
  std::string path;
  pid_t owner;  ///< a forked data worker inherits the list
  const TemporaryName* next;
};
std::atomic<const TemporaryName*> temporary_names;

void remove_temporary_files(int signal) {
  for (const TemporaryName* each = temporary_names; each != nullptr; each = each->next)
    if (each->owner == ::getpid()) ::unlink(each->path.c_str());
  std::signal(signal, SIG_DFL);
  std::raise(signal);
}

}  // namespace

void remove_when_interrupted(const std::string& path) {
  auto* const entry = new TemporaryName{path, ::getpid(), temporary_names};
  while (!temporary_names.compare_exchange_weak(entry->next, entry)) continue;
  for (const int signal : {SIGTERM, SIGINT, SIGHUP}) {
    struct sigaction current {};  // training has its own handlers, and ends through the destructors
    if (::sigaction(signal, nullptr, &current) == 0 && current.sa_handler == SIG_DFL)
      std::signal(signal, remove_temporary_files);
  }
}

PartialFile::PartialFile(std::string path, Fault fault) : path_(std::move(path)), fault_(fault) {
  constexpr std::size_t kLongestName = 200;  // leaves room for two endings within 255 bytes
  std::random_device random;                 // host names and process IDs can repeat in containers
  std::filesystem::path name(path_);
  temporary_ = name.replace_filename(fmt::format(
      "{}.{:08x}{:08x}.partial", name.filename().string().substr(0, kLongestName), random(), random()));
  remove_when_interrupted(temporary_);
}

PartialFile::~PartialFile() { ::unlink(temporary_.c_str()); }

void PartialFile::fail(const std::string& reason) const {
  throw Error(fault_, "cannot write '" + path_ + "': " + reason,
              "check that the directory exists, is writable and has free space");
}

void PartialFile::finish() const {
  sync_path(temporary_, fault_);
  std::error_code failure;
  std::filesystem::rename(temporary_, path_, failure);
  if (failure) fail(failure.message());
}

}  // namespace lockstep::data
