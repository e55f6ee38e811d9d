#include "job/files/disks.h"

#include <fstream>
#include <random>

#include "job/files/file_broadcast.h"

namespace lockstep::trainer {

namespace {

namespace fs = std::filesystem;

/// Returns -1 if the path is no regular file.
std::int64_t bytes_of_file(const fs::path& path) {
  std::error_code ignored;
  return static_cast<std::int64_t>(fs::file_size(path, ignored));
}

}  // namespace

Disks find_disks(const fs::path& directory, comm::Control& control) {
  Disks disks;
  if (control.size() == 1) return disks;
  // In each round, the lowest rank whose disk is unknown writes a marker. Those that see it share its disk.
  bool is_known = false;
  for (int writer = 0; writer < control.size();) {
    // The name is new, so no network file system remembers that it was missing.
    const fs::path marker =
        directory / control.broadcast(".disk-" + std::to_string(std::random_device()()), writer);
    const bool writes = control.rank() == writer;
    std::error_code ignored;
    if (writes) fs::create_directories(directory, ignored);
    // If the marker cannot be written, the disk counts as shared, and later writes report the cause.
    const bool has_failed = control.any(writes && !std::ofstream(marker));
    if (!is_known && (has_failed || fs::exists(marker, ignored))) {
      is_known = true;
      disks = {.is_remote = writer > 0, .leads_remote = writer > 0 && writes};
    }
    disks.are_separate = writer > 0;
    const int candidate = is_known ? control.size() : control.rank();
    writer = -static_cast<int>(control.maximum(-candidate));  // the minimum over all ranks
    if (writes) fs::remove(marker, ignored);
  }
  return disks;
}

std::string collect_files(const Disks& disks, const fs::path& own,
                          const std::function<fs::path(int)>& destination, comm::Control& control) {
  if (!disks.are_separate) return "";
  const std::vector<std::int64_t> sizes = control.gather(disks.is_remote ? bytes_of_file(own) : -1);
  std::vector<FileCopy> copies;
  for (int sender = 1; sender < control.size(); ++sender)
    if (const std::int64_t bytes = sizes[static_cast<std::size_t>(sender)]; bytes >= 0)
      copies.push_back({sender, {0}, {control.rank() == 0 ? destination(sender) : own, bytes}});
  std::string failure = copy_files(copies, control.collectives());
  std::error_code ignored;
  if (!control.any(!failure.empty()) && disks.is_remote) fs::remove(own, ignored);
  return failure;
}

std::string spread_files(const Disks& disks, const std::set<std::string>& names, const fs::path& source,
                         const fs::path& destination, comm::Control& control) {
  const bool reads = control.rank() == 0;
  std::vector<double> sizes;
  // The size 1 makes the copy of a missing file fail.
  for (const std::string& name : names)
    sizes.push_back(reads ? static_cast<double>(std::abs(bytes_of_file(source / name))) : 0);
  control.sum(sizes);
  const std::vector<int> leaders = control.ranks_where(disks.leads_remote);
  std::vector<FileCopy> copies;
  for (const std::string& name : names) {
    const auto bytes = static_cast<std::int64_t>(sizes[copies.size()]);
    copies.push_back({0, leaders, {(reads ? source : destination) / name, bytes}});
  }
  return copy_files(copies, control.collectives());
}

}  // namespace lockstep::trainer
