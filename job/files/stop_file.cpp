#include "job/files/stop_file.h"

#include <fcntl.h>
#include <sys/stat.h>
#include <unistd.h>

#include <chrono>
#include <cstdint>
#include <filesystem>

#include "core/system/launcher.h"

namespace lockstep::trainer {

namespace {

struct StopFileState {
  std::int64_t modified_ns = 0;
  std::string start;  ///< the first characters
  bool operator==(const StopFileState&) const = default;
};

/// Opening the file revalidates the cache of NFS, which stat() would not.
std::optional<StopFileState> read_stop_file(const std::string& path) {
  const int file = ::open(path.c_str(), O_RDONLY | O_CLOEXEC | O_NONBLOCK);
  if (file < 0) return std::nullopt;
  struct stat status = {};
  char start[4];
  const ssize_t size = ::fstat(file, &status) == 0 ? ::read(file, start, sizeof start) : -1;
  ::close(file);
  if (size < 0) return std::nullopt;
  return StopFileState{status.st_mtim.tv_sec * 1'000'000'000LL + status.st_mtim.tv_nsec,
                       std::string(start, static_cast<std::size_t>(size))};
}

}  // namespace

StopFile::StopFile(int rank) {
  const char* const name = environment_variable(kStopFileVariable);
  if (rank != 0 || name == nullptr || *name == '\0') return;
  std::error_code unknown;
  const std::string path = std::filesystem::absolute(name, unknown);
  poller_.emplace("stop file", [this, path, at_start = read_stop_file(path)](Watchdog& self) {
    constexpr std::chrono::milliseconds kPollEvery{500};
    while (self.sleep(kPollEvery)) {
      const std::optional<StopFileState> now = read_stop_file(path);
      if (!now || now == at_start) continue;
      requested_ = now->start == "TERM" ? "SIGTERM" : now->start == "USR2" ? "SIGUSR2" : "SIGUSR1";
      return;
    }
  });
}

std::string StopFile::or_signal(const std::string& received) const {
  return received.empty() ? requested_.load() : received;
}

}  // namespace lockstep::trainer
