#include "job/files/run_lock.h"

#include <fcntl.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <unistd.h>

#include <cerrno>
#include <chrono>
#include <cstdio>
#include <cstdlib>
#include <cstring>
#include <filesystem>
#include <fstream>
#include <optional>
#include <thread>
#include <tuple>

#include "core/error.h"
#include "core/json_text.h"
#include "core/system/host_name.h"
#include "core/system/launcher.h"
#include "core/system/log.h"
#include "core/system/slurm_queue.h"
#include "job/files/line_reader.h"
#include "job/files/run_file_names.h"

namespace lockstep::trainer {

namespace {

using Json = nlohmann::ordered_json;

/// Who holds a claim.
struct Holder {
  std::string host, boot, job, cluster;
  int restarts = 0;
  std::int64_t beat = 0;
  int relaunches = 0;
  friend bool operator==(const Holder&, const Holder&) = default;

  [[nodiscard]] std::string text() const {
    return (job.empty() ? "a process" : "job " + job) + " on " + (host.empty() ? "an unknown node" : host);
  }
};

/// Locks of two processes with the same kernel, and so the same boot, can be trusted.
const Holder& myself() {
  static const Holder kMe = [] {
    Holder me;
    me.host = this_host();
    std::ifstream("/proc/sys/kernel/random/boot_id") >> me.boot;
    if (const auto job = read_slurm_job()) {
      me.job = job->id;
      me.cluster = job->cluster;
      me.restarts = job->restarts;
      me.relaunches = relaunch_count();
    }
    return me;
  }();
  return kMe;
}

/// Only an empty file is free. Text that cannot be parsed may be a heartbeat that is being written, so it
/// counts as an unknown holder.
std::optional<Holder> read_holder(const std::string& file) {
  const std::string text = read_small_file(file, kMaxLineBytes);
  if (text.empty()) return std::nullopt;
  const auto json = parse_json<Json>(text.substr(0, text.find('\n')));
  if (!json.is_object()) return Holder{};
  try {
    return Holder{json.at("host"),
                  json.at("boot"),
                  json.at("job"),
                  json.at("cluster"),
                  json.at("restarts"),
                  json.at("beat"),
                  json.value("relaunches", 0)};
  } catch (const Json::exception&) {
    return Holder{};
  }
}

/// Such a holder has ended, or is cut off from its job.
bool is_earlier_launch(const Holder& holder) {
  const Holder& me = myself();
  return !me.job.empty() && holder.job == me.job && holder.cluster == me.cluster &&
         std::tie(holder.restarts, holder.relaunches) < std::tie(me.restarts, me.relaunches);
}

/// What can be known without waiting.
std::optional<bool> known_to_live(const Holder& holder) {
  const Holder& me = myself();
  if (holder.job.empty() || holder.cluster != me.cluster || me.job.empty()) return std::nullopt;
  if (holder.job == me.job) return is_earlier_launch(holder) ? std::optional(false) : std::nullopt;
  const auto record = query_slurm_job(holder.job);
  if (!record || record->state.empty()) return std::nullopt;
  if (record->state == "SUSPENDED") return true;  // it does not beat, and will go on
  return record->over() ? std::optional(false) : std::nullopt;
}

/// Blocks until the claim beats, is released, or `patience_s` have passed.
bool lives(const std::string& file, const Holder& holder, double patience_s) {
  if (const auto known = known_to_live(holder)) return *known;
  log::warn("{} holds the lock '{}': waiting up to {:.0f} s for a heartbeat", holder.text(), file,
            patience_s);
  const auto start = std::chrono::steady_clock::now();
  const std::chrono::duration<double> patience(patience_s);
  while (std::chrono::steady_clock::now() - start < patience) {
    std::this_thread::sleep_for(patience / 50);
    const auto now = read_holder(file);
    if (now && *now != holder) return true;
    std::error_code unknown;
    if (std::filesystem::file_size(file, unknown) == 0) return false;  // it ended just now
  }
  return false;
}

Error in_use(const std::string& file, const std::optional<Holder>& holder) {
  const std::string directory = file.substr(0, file.rfind('/'));
  return {
      Fault::busy,
      "another job is using the run directory '" + directory + "'" + (holder ? ": " + holder->text() : ""),
      std::string("wait for that job to finish and continue with --resume, or choose another directory with "
                  "--run-dir") +
          (holder ? "" : "; if its node is down, remove '" + file + "'")};
}

}  // namespace

int relaunch_count() {
  const char* count = environment_variable("LOCKSTEP_RELAUNCH");
  return count != nullptr ? static_cast<int>(std::strtol(count, nullptr, 10)) : 0;
}

RunLock::RunLock(RunLockOptions options) : options_(std::move(options)) {}

/// True when no live process has the lock, as far as this machine knows.
bool RunLock::open() {
  descriptor_ = ::open(file_.c_str(), O_RDWR | O_CREAT | O_CLOEXEC, 0666);
  writable_ = descriptor_ >= 0;
  if (!writable_)
    descriptor_ = ::open(file_.c_str(), O_RDONLY | O_CLOEXEC | O_NONBLOCK);  // enough to test the lock
  std::error_code not_owner;  // whatever the umask, other users must be able to see who holds the claim
  std::filesystem::permissions(
      file_, std::filesystem::perms::group_read | std::filesystem::perms::others_read,
      std::filesystem::perm_options::add | std::filesystem::perm_options::nofollow, not_owner);
  return descriptor_ >= 0 && ::flock(descriptor_, LOCK_EX | LOCK_NB) == 0;
}

/// False when another file lies in the place of this process's own.
bool RunLock::stands() const {
  struct stat mine {
  }, there{};
  const int look = ::open(file_.c_str(), O_RDONLY | O_CLOEXEC);  // file systems look anew when one opens
  const bool seen = look >= 0 && ::fstat(look, &there) == 0 && ::fstat(descriptor_, &mine) == 0;
  if (look >= 0) ::close(look);
  return !seen || there.st_ino == mine.st_ino;
}

void RunLock::write(std::int64_t beat) const {
  const Holder& me = myself();
  const Json json{{"host", me.host},
                  {"boot", me.boot},
                  {"job", me.job},
                  {"cluster", me.cluster},
                  {"restarts", me.restarts},
                  {"beat", beat},
                  {"relaunches", me.relaunches}};
  const std::string line = json.dump() + "\n";
  if (::pwrite(descriptor_, line.data(), line.size(), 0) != static_cast<ssize_t>(line.size())) return;
  std::ignore = ::ftruncate(descriptor_, static_cast<off_t>(line.size()));
  ::fsync(descriptor_);  // other nodes must see it
}

/// Puts a file of this process in the place of the claim.
void RunLock::replace() {
  const int previous = descriptor_;  // its lock keeps others out until the new file is in place
  const std::string place = file_;
  file_ += "-" + myself().host + "-" + std::to_string(::getpid());
  static_cast<void>(open());
  write(0);
  const int failure = std::rename(file_.c_str(), place.c_str()) == 0 ? 0 : errno;
  if (failure != 0) ::unlink(file_.c_str());
  if (previous >= 0) ::close(previous);
  file_ = place;
  if (failure == 0) return;
  throw Error(Fault::config, "cannot replace '" + file_ + "': " + std::strerror(failure),
              "ask its owner to remove it, or choose another directory with --run-dir");
}

void RunLock::take(const std::string& directory) {
  if (heartbeat_) return;
  if (::access(directory.c_str(), W_OK) != 0) return;  // reported by whoever tries to write there
  file_ = directory + "/" + kClaimFile;
  const bool free = open();
  const bool blocked = !free && errno == EWOULDBLOCK;
  if (descriptor_ < 0) {  // a released claim is empty, which can be seen without read permission
    std::error_code absent;
    const bool held = std::filesystem::file_size(file_, absent) > 0;
    if (absent) return;
    if (held) throw in_use(file_, std::nullopt);
  }
  const std::optional<Holder> holder = read_holder(file_);
  const bool near =
      !holder || ((free || (blocked && !is_earlier_launch(*holder))) && holder->boot == myself().boot);
  if (blocked && near) throw in_use(file_, holder);
  if (near) {
    if (!stands()) throw in_use(file_, read_holder(file_));  // replaced between opening and locking
    writable_ ? write(0) : replace();
  } else {
    if (lives(file_, *holder, options_.patience_s)) throw in_use(file_, holder);
    replace();
    log::warn("took over the run directory '{}': {} held its lock but is no longer running", directory,
              holder->text());
  }
  if (!stands()) throw in_use(file_, read_holder(file_));  // another was faster
  heartbeat_.emplace("run lock", [this](Watchdog& self) { keep(self); });
}

void RunLock::keep(Watchdog& self) const {
  for (std::int64_t beat = 1; self.sleep(std::chrono::duration<double>(options_.beat_s)); ++beat) {
    if (!stands()) {
      if (options_.on_loss) options_.on_loss();
      return;
    }
    write(beat);
  }
}

RunLock::~RunLock() {
  if (heartbeat_) {      // else the claim is another's
    heartbeat_->stop();  // before the file is emptied, or a late heartbeat would claim it again
    std::ignore = ::ftruncate(descriptor_, 0);
  }
  if (descriptor_ >= 0) ::close(descriptor_);
}

}  // namespace lockstep::trainer
