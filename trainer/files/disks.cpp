#include "trainer/files/disks.h"

#include <cerrno>
#include <cstring>
#include <fstream>
#include <random>

#include "core/system/input_file.h"

namespace lockstep::trainer {

namespace {

namespace fs = std::filesystem;

/// Passes over a link of 10 Mbit/s within seconds, so that no rank waits until its deadline.
constexpr std::streamsize kCopiedBlockBytes = 4 << 20;

/// Collective. Passes a file in blocks through `deliver`. `source` is empty on the ranks that do not read,
/// and `destination` on those that do not write.
std::string pass_file(const fs::path& source, const fs::path& destination,
                      const std::function<std::string(const std::string&)>& deliver, comm::Control& control) {
  std::string failure;
  const auto check = [&](bool has_failed, const char* action, const fs::path& file) {
    if (has_failed && !file.empty() && failure.empty())
      failure = action + file.string() + "': " + std::strerror(errno);
  };
  std::ifstream in = open_if_regular(source);
  check(!in, "cannot read '", source);
  std::ofstream out(destination, std::ios::binary);
  check(!out, "cannot create '", destination);
  do {
    std::string block(in ? kCopiedBlockBytes : 0, '\0');
    block.resize(static_cast<std::size_t>(in.read(block.data(), std::ssize(block)).gcount()));
    check(in.bad(), "cannot read '", source);
    block = deliver(block);
    check(!out.write(block.data(), std::ssize(block)).flush(), "cannot write '", destination);
  } while (control.any(in.good()));
  return failure;
}

}  // namespace

Disks find_disks(const fs::path& directory, comm::Control& control) {
  Disks disks;
  bool is_known = control.size() == 1;
  for (int first = is_known ? control.size() : 0; first < control.size();) {
    // The name is new, so no network file system remembers that it was missing.
    const fs::path marker =
        directory / control.broadcast(".disk-" + std::to_string(std::random_device()()), first);
    const bool leads = control.rank() == first;
    std::error_code ignored;
    if (leads) fs::create_directories(directory, ignored);
    const bool has_failed = control.any(leads && !std::ofstream(marker));  // later writes report the cause
    if (!is_known && (has_failed || fs::exists(marker, ignored))) {
      is_known = true;
      disks = {.is_remote = first > 0, .leads_remote = first > 0 && leads};
    }
    disks.are_separate = first > 0;
    first = -static_cast<int>(control.maximum(is_known ? -control.size() : -control.rank()));
    if (leads) fs::remove(marker, ignored);
  }
  return disks;
}

std::string collect_files(const Disks& disks, const fs::path& own,
                          const std::function<fs::path(int)>& destination, comm::Control& control) {
  if (!disks.are_separate) return "";
  std::error_code ignored;
  std::string failure;
  for (const int sender : control.ranks_where(disks.is_remote && fs::is_regular_file(own, ignored))) {
    const std::string problem = pass_file(
        control.rank() == sender ? own : "", control.rank() == 0 ? destination(sender) : "",
        [&](const std::string& block) { return control.send(block, sender, 0); }, control);
    if (failure.empty()) failure = problem;
  }
  if (disks.is_remote) fs::remove(own, ignored);
  return failure;
}

std::string spread_file(const Disks& disks, const fs::path& source, const fs::path& destination,
                        comm::Control& control) {
  return pass_file(
      control.rank() == 0 ? source : "", disks.leads_remote ? destination : "",
      [&](const std::string& block) { return control.broadcast(block); }, control);
}

}  // namespace lockstep::trainer
