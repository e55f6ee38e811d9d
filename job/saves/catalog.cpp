#include "job/saves/catalog.h"

#include <fcntl.h>
#include <sys/stat.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <ranges>
#include <tuple>
#include <utility>

#include "core/json_text.h"
#include "core/system/input_file.h"
#include "core/system/output.h"
#include "job/saves/content_hash.h"

namespace lockstep::trainer::saves {
namespace {

constexpr const char* kCatalogFile = "catalog.json";
constexpr int kCatalogFormat = 1;
constexpr std::int64_t kNanoseconds = 1'000'000'000;
/// Files that no disk has any more show what a save should contain. This many cover two saves of 256 shards.
constexpr std::size_t kMostPastFiles = 512;

std::int64_t nanoseconds_of(const timespec& time) { return time.tv_sec * kNanoseconds + time.tv_nsec; }

/// Lets a file survive a power failure, after which it would otherwise look as if the script had removed it.
void sync_if_possible(const std::filesystem::path& file) {
  const int descriptor = ::open(file.c_str(), O_RDONLY | O_CLOEXEC | O_NONBLOCK);
  if (descriptor < 0) return;
  ::fsync(descriptor);
  ::close(descriptor);
}

/// Returns whether an error hides if there is a file at this path, or what it holds.
bool is_unreadable(const std::filesystem::path& path) {
  return ::access(path.c_str(), R_OK) != 0 && errno != ENOENT && errno != ENOTDIR;
}

/// Drops the oldest files beyond kMostPastFiles, except those of saves of which a disk still holds a part.
void forget_old(std::vector<SavedFile>& files, const std::vector<Inventory>& disks) {
  std::set<std::pair<std::int64_t, std::int64_t>> held;
  for (const Inventory& disk : disks)
    for (const Holding& each : disk.held) held.emplace(each.file.launch.number, each.file.moment.step);
  std::ranges::stable_sort(files, [](const auto& a, const auto& b) { return b.is_earlier_than(a); });
  std::vector<SavedFile> kept;
  std::size_t past = 0;
  for (SavedFile& file : files)
    if (held.contains({file.launch.number, file.moment.step}) || ++past <= kMostPastFiles)
      kept.push_back(std::move(file));
  files = std::move(kept);
}

}  // namespace

Catalog::Catalog(std::filesystem::path store, int keeper) : store_(std::move(store)) {
  try {
    written_ = read_file(store_ / kCatalogFile, {Fault::checkpoint, "the catalog"});
    const nlohmann::json stored = parse_json(written_);
    if (stored.at("format") == kCatalogFormat) inventory_ = stored.at("inventory").get<Inventory>();
  } catch (const std::exception&) {
    // Its files then count as the script's own, of unknown origin, which is safe.
    inventory_ = {};
  }
  inventory_.keeper = keeper;
}

std::filesystem::path Catalog::path_of(const std::string& path) const {
  return (store_ / native_path(path)).lexically_normal();
}

std::error_code Catalog::write() {
  Inventory stored = inventory_;
  for (Holding& each : stored.held) each.reading = {};
  std::string text = nlohmann::json{{"format", kCatalogFormat}, {"inventory", stored}}.dump();
  if (text == written_) return {};
  const std::error_code error = replace_file_durably(store_ / kCatalogFile, text);
  if (!error) written_ = std::move(text);
  return error;
}

void Catalog::end_launch() {
  if (!write()) StepClocks::remove(store_);
}

std::optional<Holding> Catalog::inspect(Holding holding) const {
  std::filesystem::path path = path_of(holding.path);
  SavedFile& file = holding.file;
  struct stat status {};
  if ((file.link.empty() ? ::stat : ::lstat)(path.c_str(), &status) != 0) return std::nullopt;
  holding.changed_ns = nanoseconds_of(status.st_ctim);
  file.size = status.st_size;
  file.time_ns = nanoseconds_of(status.st_mtim);
  file.mode = static_cast<int>(status.st_mode & 0777U);
  file.hash = file.link.empty() ? "" : "link " + file.link;
  file.folders.clear();
  for (const auto& part : std::filesystem::path(file.name)) {
    if (part == "..") continue;
    path = path.parent_path();
    if (::stat(path.c_str(), &status) == 0)
      file.folders.emplace_back(status.st_mode & 0777U, nanoseconds_of(status.st_mtim));
  }
  return holding;
}

bool Catalog::is_unchanged(const Holding& holding) const {
  const std::optional<Holding> now = inspect(holding);
  return now && now->changed_ns == holding.changed_ns && now->file.size == holding.file.size;
}

bool Catalog::confirm(Holding& recorded, const Holding& now) const {
  const SavedFile& file = recorded.file;
  if (file.size != now.file.size || file.link != now.file.link) return false;
  if (recorded.changed_ns == now.changed_ns) return true;
  // After a restart, a script that sets the dates of its files may repeat both the bytes and the date. The
  // number of a launch is the time at which it began.
  const bool has_set_date = file.time_ns < file.launch.number || file.time_ns > now.changed_ns;
  const bool has_changed_in_training =
      clocks_ && clocks_->moment_of(now.changed_ns).is_known() && !clocks_->has_ended_before(now.changed_ns);
  if (has_set_date && has_changed_in_training && recorded.root.empty()) return false;
  // A chmod or a move to another disk changes the status, and tar keeps only whole seconds.
  const bool has_time =
      now.file.time_ns == file.time_ns || now.file.time_ns == file.time_ns / kNanoseconds * kNanoseconds;
  if (!has_time || file.hash.empty()) return false;
  const std::atomic<bool> never = false;
  if (file.link.empty() && content_hash(path_of(recorded.path), never) != file.hash) return false;
  recorded.changed_ns = now.changed_ns;
  return true;
}

void Catalog::read_clocks(LaunchTimes launches) {
  launches_ = std::move(launches);
  clocks_.emplace(store_, launches_.empty() ? 0 : launches_.back().second.number);
}

void Catalog::find_origin(Holding& holding) const {
  SavedFile& file = holding.file;
  if (holding.is_copy) return;  // of a release without catalogs, whose ledger has named the launch
  file.launch = {.keeper = inventory_.keeper};
  if (launches_.empty() || !clocks_) return;
  // A script may give its files any date, but a write also changes their status.
  const std::int64_t began_ns = launches_.back().first;
  const bool is_misdated = file.time_ns < began_ns || file.time_ns > holding.changed_ns;
  const bool may_be_new = clocks_->closed_step() != kNoStep && !clocks_->has_ended_before(holding.changed_ns);
  const bool is_new = may_be_new && holding.changed_ns >= began_ns;
  const std::int64_t time_ns = is_misdated && is_new ? holding.changed_ns : file.time_ns;
  if (clocks_->has_ended_before(time_ns)) return;
  for (const auto& [start_ns, launch] : launches_)
    if (start_ns <= time_ns) file.launch = launch;
  if (time_ns >= began_ns) file.moment = clocks_->moment_of(time_ns);
}

bool Catalog::record(const Holding& listed, std::map<std::string, Holding>& held, bool is_running) const {
  if (const auto known = held.find(listed.path); known != held.end()) {
    Holding& holding = known->second;
    holding.file.name = listed.file.name;
    if (!is_running) holding.reading = listed.reading;
    return true;
  }
  std::optional<Holding> holding = inspect(listed);
  if (!holding) return true;
  // Only a publication puts a file on a shelf or in the mirror, and the catalog then names its origin.
  if (!holding->root.empty() && !holding->is_copy) return true;
  find_origin(*holding);
  const Moment& moment = holding->file.moment;
  if (is_running && !(moment.is_known() && clocks_ && moment.step < clocks_->closed_step())) return false;
  held.emplace(listed.path, std::move(*holding));
  return true;
}

bool Catalog::refresh(const std::vector<Holding>& listed, bool is_running) {
  std::map<std::string, Holding> held;
  for (Holding& recorded : inventory_.held) {
    const std::optional<Holding> now = inspect(recorded);
    // Only copies are on a shelf, and the finder looks at some of them only.
    if (!is_running)
      recorded.reading = {.is_listed = !recorded.root.empty() && !recorded.file.name.starts_with('<')};
    if (now && confirm(recorded, *now)) {
      if (!recorded.is_copy) recorded.file.folders = now->file.folders;
      held.emplace(recorded.path, std::move(recorded));
    } else if (!recorded.is_copy && recorded.file.role != Role::log &&
               !is_unreadable(path_of(recorded.path))) {
      inventory_.removed.push_back(std::move(recorded.file));
    }
  }
  // An unfinished save may have overwritten a finished one that was never recorded.
  bool has_gap = false, has_news = false;
  for (const Holding& each : listed) {
    const bool is_state = each.file.role == Role::state;
    has_news = has_news || (is_state && !held.contains(each.path));
    if (!record(each, held, is_running) && is_state)
      has_gap = has_gap || std::ranges::count(inventory_.removed, each.file.name, &SavedFile::name) > 0;
  }
  inventory_.held.clear();
  for (Holding& each : held | std::views::values) inventory_.held.push_back(std::move(each));
  for (const Launch& each : launches_ | std::views::values)
    note_closure({each.number, each.keeper, kNoStep, true});
  if (!launches_.empty() && clocks_ && !has_gap) {
    const Launch& launch = launches_.back().second;
    note_closure({launch.number, launch.keeper, clocks_->closed_step(), true});
  }
  return has_news;
}

void Catalog::note_closure(const Closure& closure) {
  for (Closure& known : inventory_.closures) {
    if (known.launch != closure.launch || known.keeper != closure.keeper) continue;
    known.step = std::max(known.step, closure.step);
    known.is_own = known.is_own || closure.is_own;
    return;
  }
  inventory_.closures.push_back(closure);
}

void Catalog::hash(const std::set<std::string>& names) {
  for (Holding& each : inventory_.held) {
    if (!each.file.hash.empty() || !names.contains(each.file.name)) continue;
    std::string hash = content_hash(path_of(each.path), is_cancelled_);
    if (!hash.empty()) sync_if_possible(path_of(each.path));
    if (is_unchanged(each)) each.file.hash = std::move(hash);
  }
}

void Catalog::learn(const std::vector<Inventory>& disks) {
  std::multimap<std::string, SavedFile> known;
  const auto note = [&](const SavedFile& file) {
    if (file.launch.number == 0 || file.role == Role::log) return;
    const auto [begin, end] = known.equal_range(file.name);
    const auto same =
        std::find_if(begin, end, [&](const auto& each) { return each.second.is_same_write(file); });
    if (same == end)
      known.emplace(file.name, file);
    else if (same->second.hash.empty())
      same->second = file;
  };
  for (const Inventory& disk : disks) {
    std::ranges::for_each(disk.known, note);
    for (const Closure& each : disk.closures) note_closure({each.launch, each.keeper, each.step, false});
    if (disk.keeper == inventory_.keeper) continue;
    std::ranges::for_each(disk.removed, note);
    for (const Holding& each : disk.held) note(each.file);
  }
  inventory_.known.clear();
  for (SavedFile& file : known | std::views::values) inventory_.known.push_back(std::move(file));
  forget_old(inventory_.known, disks);
  forget_old(inventory_.removed, disks);
  std::ignore = write();
}

}  // namespace lockstep::trainer::saves
