// Gives the disks a whole checkpoint, while no script is running. A file is copied to its own path. If a file
// that must stay is in the way, the copy goes to the disk's mirror, and the script reads it there.
#pragma once

#include <functional>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "job/saves/keeper.h"

namespace lockstep::trainer::saves {

struct DistributionRequest {
  std::vector<Seed> newer = {};   ///< what a script that searches may find besides, the most important last
  std::vector<Seed> chosen = {};  ///< the checkpoint, if there is one
  bool receives = true;           ///< this disk gets the files
  bool needs_path = false;        ///< the reader gets one path, so none or all files are mirrored
  bool is_launch = true;
  bool is_end = false;  ///< the script has finished
  std::string mirror = {};
  std::string start_anyway = {};  ///< the hint if a file's version is in doubt; without one, that is no error
};
NLOHMANN_DEFINE_TYPE_NON_INTRUSIVE_WITH_DEFAULT(DistributionRequest, newer, chosen, receives, needs_path,
                                                is_launch, is_end, mirror, start_anyway)

class Distribution {
 public:
  /// Collective. Hashes the files of the saves, and finds those that this disk needs.
  Distribution(Keeper& keeper, DistributionRequest request);
  [[nodiscard]] const std::map<std::string, Delivery>& wanted() const { return wanted_; }
  /// Returns whether other hosts have different files under some of those names.
  [[nodiscard]] bool has_others() const { return !chosen_.others.empty(); }

  /// Collective. Makes the copies, and removes the outdated ones. This host's command does not allow it to
  /// write the `foreign` names. Returns the names that are in the mirror. Throws Fault::checkpoint on all
  /// keepers.
  std::vector<std::string> run(const std::set<std::string>& foreign, const FetchProgress& on_progress);

 private:
  void find_wanted();
  [[nodiscard]] bool is_in_the_way(const std::string& name, const std::set<std::string>& expendable) const;
  [[nodiscard]] bool is_outdated(const Holding& copy) const;
  /// Returns the orders for those of the files that this disk lacks below the root.
  [[nodiscard]] std::vector<Order> orders_for(const std::vector<std::string>& names,
                                              const std::string& root) const;
  /// Returns whether the files fit. If they fit only in place of outdated copies, it removes those now.
  bool makes_room(const std::vector<Order>& orders);
  /// Returns what this disk must receive, and sets `mirrored_`. Throws Fault::checkpoint.
  std::vector<Order> plan(const std::set<std::string>& foreign);
  /// Collective. Throws the first error of any keeper's plan.
  std::vector<Order> agreed_plan(const std::set<std::string>& foreign);
  /// Notes that the checkpoint is complete, so that the later loss of a disk does not put that in doubt.
  void close_chosen();

  Keeper& keeper_;
  DistributionRequest request_;
  std::map<std::string, Delivery> wanted_;
  std::set<std::string> kinds_;  ///< of the wanted files
  Deliveries chosen_;
  std::vector<std::string> mirrored_;
};

}  // namespace lockstep::trainer::saves
