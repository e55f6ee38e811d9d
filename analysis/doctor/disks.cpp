#include "analysis/doctor/disks.h"

#include <fcntl.h>
#include <spdlog/fmt/fmt.h>
#include <sys/statvfs.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <cstddef>
#include <filesystem>
#include <fstream>
#include <optional>

#include "core/device/memory.h"
#include "core/system/host_clock.h"
#include "core/system/launcher.h"

namespace lockstep::doctor {
namespace {

namespace fs = std::filesystem;

/// A slow disk is known as such after this.
constexpr double kEnough_s = 2;

fs::path existing(const std::string& folder) {
  fs::path path = fs::absolute(folder);
  std::error_code unknown;
  while (!fs::exists(path, unknown) && path.has_relative_path()) path = path.parent_path();
  return path;
}

/// Room at `path`.
Disk room(const std::string& path) {
  struct statvfs found = {};
  if (::statvfs(path.c_str(), &found) != 0)
    throw Error(Fault::data, "cannot access '" + path + "': " + std::strerror(errno));
  const auto unit = static_cast<std::int64_t>(found.f_frsize);
  return {.size = unit * static_cast<std::int64_t>(found.f_blocks),
          .free = unit * static_cast<std::int64_t>(found.f_bavail)};
}

/// A file without a name: it goes when it is closed, also when this process is killed.
class TestFile {
 public:
  explicit TestFile(const fs::path& folder) : folder_(folder.string()) {
    std::string name = folder_ + "/.lockstep-doctor-XXXXXX";
    file_ = ::mkostemp(name.data(), O_CLOEXEC);
    if (file_ < 0) fail();
    ::unlink(name.c_str());
  }
  TestFile(const TestFile&) = delete;
  TestFile& operator=(const TestFile&) = delete;
  ~TestFile() { ::close(file_); }

  void write(const std::vector<char>& piece) const {
    for (std::size_t done = 0; done < piece.size();) {
      const ssize_t written = ::write(file_, piece.data() + done, piece.size() - done);
      if (written <= 0) fail();
      done += static_cast<std::size_t>(written);
    }
  }
  void flush() const {
    if (::fsync(file_) != 0 && errno != EINVAL) fail();  // some file systems have nothing to flush
  }

 private:
  [[noreturn]] void fail() const {
    throw Error(Fault::data, "cannot write in '" + folder_ + "': " + std::strerror(errno));
  }
  std::string folder_;
  int file_ = -1;
};

std::string gib(std::int64_t bytes) {
  return bytes_text(static_cast<std::size_t>(std::max<std::int64_t>(0, bytes)));
}

/// The file by which other nodes see whether they share the folder of the run.
class Marker {
 public:
  explicit Marker(const fs::path& path) : path_(path) { static_cast<void>(std::ofstream(path_).put('\n')); }
  Marker(const Marker&) = delete;
  Marker& operator=(const Marker&) = delete;
  ~Marker() {
    std::error_code ignored;
    fs::remove(path_, ignored);
  }

 private:
  fs::path path_;
};

std::string disk_hint(Folder kind) {
  return kind == Folder::run
             ? "choose another directory with --run-dir, or free some space; also check your quota"
             : "choose another directory with --scratch or TMPDIR, or free some space; if only one node is "
               "affected, exclude it";
}

}  // namespace

Disk test_write(const std::string& folder) {
  const fs::path path = existing(folder);
  Disk disk = room(path.string());
  const TestFile file(path);
  const std::vector<char> piece(1 << 20, 'x');
  const double start = now_s();
  double written = 0;
  while (written < static_cast<double>(kTestWrite) && now_s() - start < kEnough_s) {
    file.write(piece);
    written += static_cast<double>(piece.size());
  }
  file.flush();
  disk.bytes_per_s = written / (now_s() - start);
  return disk;
}

Finding assess_disks(Folder kind, const std::string& folder, const std::vector<Answer<Disk>>& disks,
                     const Places& places) {
  Finding found{.limit = gib(kFreeSpace) + " free, writable on every node"};
  const auto tell = [&](State state, const std::string& value, const std::string& cure) {
    if (state > found.state) found.state = state, found.value = value, found.cure = cure;
  };
  std::optional<Disk> least;
  for (int node = 0; node < places.nodes.nodes(); ++node) {
    const auto& [disk, late, error] = disks[static_cast<std::size_t>(places.nodes.ranks_of(node).front())];
    const std::string& host = places.host_of_node(node);
    const std::string room_text =
        fmt::format("{} free, {:.0f} MB/s", gib(disk.free), 1e-6 * disk.bytes_per_s);
    found.details.push_back(host + ": " + (error.empty() ? room_text : error));
    if (!least || disk.free < least->free) least = disk;
    if (!error.empty()) {
      tell(State::bad, host + ": " + error, disk_hint(kind));
    } else if (kind == Folder::run && !disk.shared) {
      tell(environment_variable("SLURM_JOB_ID") != nullptr ? State::bad : State::note,
           host + " does not see what " + places.host_of_node(0) + " writes in '" + folder + "'",
           "resume from the same first host, or choose a shared directory with --run-dir: a requeued job may "
           "start on other nodes");
    } else if (disk.free < kFreeSpace) {
      tell(State::note, host + ": " + room_text + " in '" + folder + "'", disk_hint(kind));
    }
  }
  if (found.state == State::ok)
    found.value =
        fmt::format("{} free, {:.0f} MB/s in '{}'", gib(least->free), 1e-6 * least->bytes_per_s, folder);
  return found;
}

Finding assess_shared_memory(const std::vector<Answer<Disk>>& memory, const Places& places) {
  Finding found{.limit = gib(kSharedMemoryPerRank) + " free per rank on the node"};
  for (int node = 0; node < places.nodes.nodes(); ++node) {
    const std::vector<int> ranks = places.nodes.ranks_of(node);
    const auto& [disk, late, error] = memory[static_cast<std::size_t>(ranks.front())];
    const std::string told = places.host_of_node(node) + ": " +
                             (error.empty() ? gib(disk.free) + " of " + gib(disk.size) + " free" : error);
    found.details.push_back(told);
    if (found.value.empty()) found.value = told;
    const bool enough = disk.free >= kSharedMemoryPerRank * static_cast<std::int64_t>(ranks.size());
    if ((error.empty() && enough) || ranks.size() == 1 || found.state == State::bad) continue;
    found.state = State::bad;
    found.value = told;
    found.cure =
        "give the container more shared memory (--shm-size=1g or --ipc=host), or delete files that earlier "
        "jobs left in /dev/shm";
  }
  return found;
}

Finding check_run_directory(Job& job) {
  const std::string folder = job.run_directory;
  std::string name = (existing(folder) / (".lockstep-doctor-" + std::to_string(::getpid()))).string();
  name = job.control.broadcast(name);
  std::optional<Marker> marker;
  if (job.world.rank() == 0) marker.emplace(name);
  job.control.barrier();
  const auto disks = ask(job, CheckScope::nodes, [=] {
    Disk disk = test_write(folder);
    std::error_code unknown;
    disk.shared = fs::exists(name, unknown);
    return disk;
  });
  return assess_disks(Folder::run, folder, disks, job.places);
}

Finding check_scratch(Job& job) {
  const std::string folder = job.scratch;
  return assess_disks(Folder::scratch, folder,
                      ask(job, CheckScope::nodes, [=] { return test_write(folder); }), job.places);
}

Finding check_shared_memory(Job& job) {
  return assess_shared_memory(ask(job, CheckScope::nodes, [] { return room("/dev/shm"); }), job.places);
}

}  // namespace lockstep::doctor
