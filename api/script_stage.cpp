// The copies of `lockstep run`, for python/lockstep/_run/startup/data_stage.py and _run/disks.py. A returned
// text is valid until the next call.
#include <chrono>
#include <memory>
#include <sstream>
#include <string>
#include <utility>
#include <vector>

#include "api/call.h"
#include "job/files/file_broadcast.h"

namespace lockstep::api {
namespace {

struct StagedData {
  std::unique_ptr<trainer::ScratchFiles> copies;
  std::string place, text, failure;
};

/// Returns the staging state of this process. It is never destroyed, because a forked child must not remove
/// the copies when it exits.
StagedData& staged_data() {
  static auto& data = *new StagedData;
  return data;
}

}  // namespace
}  // namespace lockstep::api

/// Reserves space for the listed files in a new directory below `place`. The first rank of each node calls
/// it. `listing` has the format of read_sources(), and a copy's path omits the first `prefix` bytes of its
/// source's path. `on_folder` is called with the directory before it has any file.
extern "C" int lockstep_private_reserve_copies(const char* listing, std::int64_t size, std::int64_t prefix,
                                               const char* place, void (*on_folder)(const char*)) {
  using namespace lockstep;
  return api::guarded([&] {
    std::vector<trainer::ScratchFiles::File> files;
    for (const trainer::SourceFile& source : trainer::read_sources({listing, static_cast<std::size_t>(size)}))
      files.push_back({source.path.substr(static_cast<std::size_t>(prefix)), source.bytes});
    api::StagedData& data = api::staged_data();
    data.place = place;
    data.copies = std::make_unique<trainer::ScratchFiles>(place, std::move(files),
                                                          trainer::ScratchFiles::Names::tree, on_folder);
    static_cast<void>(data.copies->link_files());  // a tree without files needs its folder too
  });
}

/// Collective. Copies the listed files into the reserved space. `nodes` is the number of nodes that have
/// reserved space. `failure` is empty unless the copies of this rank are incomplete.
extern "C" int lockstep_private_fill_copies(const lockstep_context* context, const char* listing,
                                            std::int64_t size, int nodes, double deadline_s,
                                            void (*before_round)(), const char** text, const char** failure) {
  using namespace lockstep;
  return api::guarded([&] {
    const auto began = std::chrono::steady_clock::now();
    const auto sources = trainer::read_sources({listing, static_cast<std::size_t>(size)});
    api::StagedData& data = api::staged_data();
    data.failure = trainer::broadcast_files(sources, data.copies.get(), *context->world, deadline_s,
                                            trainer::OnBadCopy::report, before_round)
                       .failure;
    const std::chrono::duration<double> took = std::chrono::steady_clock::now() - began;
    data.text = trainer::stage_in_text(sources, data.place, nodes, took.count());
    *text = data.text.c_str();
    *failure = data.failure.c_str();
  });
}

extern "C" void lockstep_private_remove_copies() { lockstep::api::staged_data().copies.reset(); }

/// Collective. Calls copy_files(). `routes` has a line "FROM TO..." for each file of the listing.
extern "C" int lockstep_private_copy_files(const lockstep_context* context, const char* listing,
                                           std::int64_t size, const char* routes, double deadline_s,
                                           const char** failure) {
  using namespace lockstep;
  return api::guarded([&] {
    std::istringstream lines(routes);
    std::vector<trainer::FileCopy> copies;
    for (trainer::SourceFile& file : trainer::read_sources({listing, static_cast<std::size_t>(size)})) {
      trainer::FileCopy& copy = copies.emplace_back(trainer::FileCopy{0, {}, std::move(file)});
      for (lines >> copy.from; lines.get() == ' ';) lines >> copy.to.emplace_back();
    }
    comm::Control control(context->world->transport(deadline_s));
    api::staged_data().failure = trainer::copy_files(copies, control.collectives());
    *failure = api::staged_data().failure.c_str();
  });
}
