#include "job/files/scratch_files.h"

#include <fcntl.h>
#include <linux/magic.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <sys/vfs.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <cstdlib>
#include <cstring>
#include <ctime>
#include <filesystem>
#include <system_error>
#include <utility>

#include "core/device/memory.h"
#include "core/system/host_name.h"
#include "core/system/input_file.h"
#include "core/system/memory_gauge.h"

namespace lockstep::trainer {

namespace {

namespace fs = std::filesystem;

/// Between making a folder and locking it.
constexpr std::int64_t kSettled_s = 60;

/// Nodes that were given one shared folder by mistake leave each other's alone.
std::string folder_prefix() { return ".lockstep-stage-in-" + this_host() + "-"; }

/// Opens and locks a folder; -1 when somebody else has it.
int lock_folder(const std::string& folder) {
  const int descriptor = ::open(folder.c_str(), O_RDONLY | O_DIRECTORY | O_CLOEXEC);
  if (descriptor < 0 || ::flock(descriptor, LOCK_EX | LOCK_NB) == 0) return descriptor;
  ::close(descriptor);
  return -1;
}

/// Removes what killed runs of this node left.
void sweep(const std::string& place) {
  std::error_code ignored;
  for (const fs::path& folder : directory_entries(place, folder_prefix())) {
    struct stat found {};
    if (::stat(folder.c_str(), &found) != 0 || std::time(nullptr) - found.st_mtime < kSettled_s) continue;
    const int lock = lock_folder(folder.string());
    if (lock < 0) continue;
    fs::remove_all(folder, ignored);
    ::close(lock);
  }
}

}  // namespace

ScratchFiles::ScratchFiles(std::string place, std::vector<File> files, Names names,
                           std::function<void(const char*)> on_folder)
    : place_(std::move(place)),
      files_(std::move(files)),
      on_folder_(std::move(on_folder)),
      named_(names != Names::lent),
      is_tree_(names == Names::tree) {
  sweep(place_);
  check_space();
  try {
    for (std::size_t file = 0; file < files_.size(); ++file) open(file);
  } catch (...) {
    release();
    throw;
  }
}

ScratchFiles::~ScratchFiles() { release(); }

Error ScratchFiles::failure(const std::string& what) const {
  return {Fault::data, "cannot " + what + " in '" + place_ + "': " + std::strerror(errno),
          "set data.stage_in to a writable directory on a node-local disk, or remove the setting"};
}

void ScratchFiles::check_space() const {
  std::error_code error;
  const fs::space_info space = fs::space(place_, error);
  std::uintmax_t needed = 0;
  for (const File& file : files_) needed += static_cast<std::uintmax_t>(file.bytes);
  if (error) {
    errno = error.value();
    throw failure("copy data");
  }
  std::uintmax_t available = space.available;
  const char* kind = " of free space";
  struct statfs system {};
  if (::statfs(place_.c_str(), &system) == 0 && system.f_type == TMPFS_MAGIC) {
    // The pages of a tmpfs count towards the job's memory limit. A script's copy may use only half of the
    // headroom, because the script has not yet allocated its own memory and can read the original instead.
    const std::int64_t headroom = std::max<std::int64_t>(0, tightest_gauge().headroom());
    const auto spare = static_cast<std::uintmax_t>(is_tree_ ? headroom / 2 : headroom);
    if (spare < available) kind = " of memory to spare, since it is a tmpfs";
    available = std::min(available, spare);
  }
  if (available >= needed) return;
  throw Error(Fault::data,
              "'" + place_ + "' has " + bytes_text(available) + kind + ", but the dataset needs " +
                  bytes_text(needed),
              "free some space, set data.stage_in to another disk, or remove the setting");
}

void ScratchFiles::open(std::size_t file) {
  int descriptor = named_ ? -1 : ::open(place_.c_str(), O_TMPFILE | O_RDWR | O_CLOEXEC, 0600);
  if (descriptor < 0 && (named_ || errno == EOPNOTSUPP || errno == EISDIR || errno == EINVAL)) {
    named_ = true;
    make_folder();
    descriptor = ::open(path_of(file).c_str(), O_CREAT | O_EXCL | O_RDWR | O_CLOEXEC, 0600);
  }
  if (descriptor < 0) throw failure("create a copy of '" + files_[file].name + "'");
  descriptors_.push_back(descriptor);
  const std::int64_t bytes = files_[file].bytes;
  // Other jobs on the node may need space too. Where it cannot be reserved, writing shows whether there is
  // any.
  if (bytes > 0 && ::fallocate(descriptor, 0, 0, bytes) != 0 && (errno == ENOSPC || errno == EDQUOT))
    throw failure("reserve " + bytes_text(static_cast<std::size_t>(bytes)));
  if (named_) ::close(std::exchange(descriptors_.back(), -1));
}

int ScratchFiles::descriptor_of(std::size_t file) const {
  if (descriptors_[file] >= 0) return descriptors_[file];
  if (descriptors_[current_] >= 0) ::close(std::exchange(descriptors_[current_], -1));
  current_ = file;
  descriptors_[file] = ::open(path_of(file).c_str(), O_RDWR | O_CLOEXEC);
  if (descriptors_[file] < 0) throw failure("open the copy of '" + files_[file].name + "'");
  return descriptors_[file];
}

void ScratchFiles::make_folder() {
  if (!folder_.empty()) return;
  std::string folder = place_ + "/" + folder_prefix() + "XXXXXX";
  if (::mkdtemp(folder.data()) == nullptr) throw failure("create a directory");
  folder_ = folder;
  lock_ = lock_folder(folder_);
  fs::path made;
  for (std::size_t file = 0; file < files_.size(); ++file) {
    const fs::path parent = fs::path(path_of(file)).parent_path();
    std::error_code error;
    if (parent != std::exchange(made, parent)) fs::create_directories(parent, error);
    errno = error.value();
    if (error) throw failure("create a directory");
  }
  if (on_folder_) on_folder_(folder_.c_str());
}

void ScratchFiles::write(std::size_t file, std::int64_t offset, std::span<const std::byte> bytes) const {
  while (!bytes.empty()) {
    const ssize_t written = ::pwrite(descriptor_of(file), bytes.data(), bytes.size(), offset);
    if (written < 0 && errno == EINTR) continue;
    if (written <= 0) throw failure("write the copy of '" + files_[file].name + "'");
    bytes = bytes.subspan(static_cast<std::size_t>(written));
    offset += written;
  }
}

void ScratchFiles::read(std::size_t file, std::int64_t offset, std::span<std::byte> into) const {
  while (!into.empty()) {
    const ssize_t got = ::pread(descriptor_of(file), into.data(), into.size(), offset);
    if (got < 0 && errno == EINTR) continue;
    if (got <= 0) throw failure("read the copy of '" + files_[file].name + "'");
    into = into.subspan(static_cast<std::size_t>(got));
    offset += got;
  }
}

std::string ScratchFiles::link_files() {
  make_folder();
  for (std::size_t file = 0; file < files_.size() && !named_; ++file) {
    const std::string nameless = "/proc/self/fd/" + std::to_string(descriptors_[file]);
    if (::linkat(AT_FDCWD, nameless.c_str(), AT_FDCWD, path_of(file).c_str(), AT_SYMLINK_FOLLOW) != 0)
      throw failure("link the copy of '" + files_[file].name + "'");
  }
  return folder_;
}

void ScratchFiles::release() noexcept {
  std::error_code ignored;  // what cannot be removed now is swept by the next run
  if (!folder_.empty()) fs::remove_all(std::exchange(folder_, {}), ignored);
  for (const int descriptor : std::exchange(descriptors_, {}))
    if (descriptor >= 0) ::close(descriptor);
  if (lock_ >= 0) ::close(std::exchange(lock_, -1));
}

}  // namespace lockstep::trainer
