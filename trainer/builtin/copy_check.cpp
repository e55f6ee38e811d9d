#include "trainer/builtin/copy_check.h"

#include <sys/stat.h>

#include <ctime>
#include <filesystem>
#include <map>
#include <utility>

#include <spdlog/fmt/fmt.h>

#include "core/hash.h"
#include "core/random.h"
#include "core/system/host_clock.h"
#include "core/system/host_name.h"
#include "core/system/log.h"
#include "core/system/output.h"
#include "data/schema/files/file_survey.h"
#include "data/schema/files/fingerprint.h"
#include "job/files/line_reader.h"
#include "trainer/setup/host_shards.h"
#include "trainer/setup/input_paths.h"

namespace lockstep::trainer {
namespace {

/// Changes with the file. Empty if it has just changed, because another write in the same tick of the file
/// system's clock would go unnoticed.
std::string change_stamp(const std::string& path) {
  constexpr std::time_t kCoarsestTick_s = 2;
  struct stat found {};
  if (::stat(path.c_str(), &found) != 0 || std::time(nullptr) - found.st_ctime <= kCoarsestTick_s) return {};
  return fmt::format("{} {} {}.{} {}.{}", found.st_ino, found.st_size, found.st_mtim.tv_sec,
                     found.st_mtim.tv_nsec, found.st_ctim.tv_sec, found.st_ctim.tv_nsec);
}

/// The hashes that earlier runs on this host have computed for the dataset that begins with one file.
class KnownHashes {
 public:
  explicit KnownHashes(const std::string& first) {
    const std::string cache = cache_directory();
    if (cache.empty()) return;
    std::error_code unknown;
    const std::filesystem::path directory = std::filesystem::absolute(first, unknown).parent_path();
    struct stat found {};
    ::stat(directory.c_str(), &found);  // containers on one host can have other directories at this path
    file_ = cache + "/hashes/" +
            hash_text(name_hash(fmt::format("1 {} {} {}", this_host(), directory.string(), found.st_ino)));
    const std::vector<std::string> items = data::unpack_records(read_small_file(file_));
    for (std::size_t i = 0; i + 2 < items.size(); i += 3) known_[items[i]] = {items[i + 1], items[i + 2]};
  }

  /// Reads the file unless its hash is known. The result is invalid once `continues` returns false.
  [[nodiscard]] std::string hash_of(const std::string& path, const std::function<bool()>& continues) {
    constexpr double kStoreEvery_s = 60;
    std::error_code unknown;
    const std::string key = std::filesystem::absolute(path, unknown).string(), stamp = change_stamp(path);
    if (const auto found = known_.find(key); found != known_.end() && found->second.first == stamp)
      return found->second.second;
    ++read_;
    const data::FullHash hash = data::full_hash_of(path, continues);
    if (hash.is_reusable && continues() && !stamp.empty() && stamp == change_stamp(path))
      known_[key] = {stamp, hash.text};
    if (now_s() > stored_s_ + kStoreEvery_s) store();
    return hash.text;
  }

  /// A failed write is ignored, because the file only saves time.
  void store() {
    stored_s_ = now_s();
    if (file_.empty() || read_ == 0 || known_.empty()) return;
    std::vector<std::string> items;
    for (const auto& [path, entry] : known_) items.insert(items.end(), {path, entry.first, entry.second});
    std::error_code failure;
    std::filesystem::create_directories(std::filesystem::path(file_).parent_path(), failure);
    if (!failure) failure = replace_file(file_, data::pack_records(items));
    if (failure) log::debug("cannot store the hashes of the data files: {}", failure.message());
  }

 private:
  std::string file_;
  std::map<std::string, std::pair<std::string, std::string>> known_;  ///< by path: the stamp and the hash
  std::size_t read_ = 0;
  double stored_s_ = now_s();
};

}  // namespace

CopyCheck::CopyCheck(std::vector<Copy> own)
    : own_(std::move(own)), thread_("copy check", [this](Watchdog& self) { hash_copies(self); }) {}

void CopyCheck::hash_copies(Watchdog& self) {
  const auto continues = [&] { return self.sleep({}); };
  try {
    if (!own_.empty()) {
      KnownHashes known(own_.front().path);
      for (std::size_t i = 0; i < own_.size() && continues(); ++i)
        hashes_.push_back(known.hash_of(own_[i].path, continues));
      known.store();
    }
  } catch (const std::exception& error) {  // finished() reports the file
    log::warn("cannot hash a data file: {}", error.what());
  }
  is_hashed_ = true;
}

bool CopyCheck::finished(comm::Control& control) {
  if (is_compared_) return true;
  if (control.any(!is_hashed_)) return false;
  control.run_on_all([&] {
    if (hashes_.size() < own_.size())
      throw Error(Fault::data,
                  "cannot compare the data file '" + own_[hashes_.size()].path + "' with its copies",
                  "check it with `lockstep data info`");
  });
  std::vector<std::string> items;
  for (std::size_t i = 0; i < own_.size(); ++i) items.insert(items.end(), {own_[i].name, hashes_[i]});
  const std::string list = data::pack_records(items);
  std::map<std::string, std::pair<std::string, std::string>> first;  // by name: the hash and the host
  // Usually all lists are equal, so only one rank sends its list.
  for (const std::vector<int>& ranks :
       ranks_by_host(control.gather(static_cast<std::int64_t>(name_hash(list))))) {
    const std::string host = fmt::format("{} (rank {})", control.broadcast(this_host(), ranks[0]), ranks[0]);
    items = data::unpack_records(control.broadcast(list, ranks[0]));
    for (std::size_t i = 0; i < items.size(); i += 2) {
      const auto& [hash, holder] = first.try_emplace(items[i], items[i + 1], host).first->second;
      if (hash != items[i + 1])
        throw comm::SharedError(Error(
            Fault::data, fmt::format("the data file '{}' differs between {} and {}", items[i], holder, host),
            "copy the current file to every host; if training has read both versions, start a new run"));
    }
  }
  is_compared_ = true;
  return true;
}

}  // namespace lockstep::trainer
