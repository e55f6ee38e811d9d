#include "job/files/checkpoint_steps.h"

#include <algorithm>

#include "job/files/manifest.h"
#include "job/files/run_file_names.h"

namespace lockstep::trainer {

namespace fs = std::filesystem;

std::string checkpoint_name(std::int64_t step) {
  return step < 0 ? "" : kCheckpointsDirectory + ("/" + step_name(step));
}

std::int64_t step_of(const fs::path& path) {
  const std::string name = path.filename().string();
  if (name.rfind("step-", 0) != 0 || name.size() == 5 || name.size() > 5 + 18 ||
      name.find_first_not_of("0123456789", 5) != std::string::npos)
    return -1;
  return std::stoll(name.substr(5));
}

std::optional<std::int64_t> linked_step(const fs::path& link) {
  std::error_code unknown;
  const std::int64_t step = step_of(fs::read_symlink(link, unknown));
  if (step < 0 || !fs::exists(link.parent_path() / step_name(step), unknown)) return std::nullopt;
  return step;
}

fs::path checkpoints_of(const std::string& run_directory) {
  return fs::path(run_directory) / kCheckpointsDirectory;
}
std::string step_name(std::int64_t step) { return "step-" + std::to_string(step); }

std::vector<std::int64_t> steps_in(const fs::path& directory) {
  std::vector<std::int64_t> steps;
  std::error_code missing;
  for (const fs::path& entry : fs::directory_iterator(directory, missing))
    if (step_of(entry) >= 0) steps.push_back(step_of(entry));
  std::sort(steps.rbegin(), steps.rend());
  return steps;
}

bool is_intact(const fs::path& place) {
  try {
    if (!fs::exists(place)) return false;
    const Manifest manifest = complete_manifest(place);
    for (const auto& [name, sum] : manifest.files) verify_file(place, manifest, name);
    return true;
  } catch (const std::exception&) {  // on NFS, also a stale handle of one that is being removed
    return false;
  }
}

std::optional<std::int64_t> newest_step(const fs::path& directory) {
  // A step above the symlink is either damaged and was skipped by a resume, or was copied in without the
  // link.
  const auto linked = linked_step(directory / "latest");
  for (const std::int64_t step : steps_in(directory))
    if (!linked || step == *linked || is_intact(directory / step_name(step))) return step;
  return std::nullopt;
}

}  // namespace lockstep::trainer
