// The rank that looks after one disk. It exchanges inventories and files with the keepers of the other disks.
#pragma once

#include <cstdint>
#include <functional>
#include <memory>
#include <string>
#include <vector>

#include "comm/collectives.h"
#include "job/saves/catalog.h"
#include "job/saves/deliveries.h"
#include "job/saves/store.h"

namespace lockstep::trainer::saves {

/// A file that a disk asks for.
struct Order {
  SavedFile file = {};
  int sender = 0;  ///< a keeper that has its contents
  std::string root = {};
};

/// Gets the bytes that have been read, and those of the whole copy. All keepers cancel by returning false.
using FetchProgress = std::function<bool(std::int64_t, std::int64_t)>;

class Keeper {
 public:
  /// `keepers` connects the keepers in the order of their ranks. The store must be open.
  Keeper(Site site, int rank, comm::Control& keepers);

  [[nodiscard]] int rank() const { return catalog_.inventory().keeper; }
  [[nodiscard]] Site& site() { return site_; }
  [[nodiscard]] Catalog& catalog() { return catalog_; }
  [[nodiscard]] comm::Control& keepers() { return keepers_; }
  /// What all disks had at the last exchange(). The next one invalidates it, and all manifests of it.
  [[nodiscard]] const Holdings& holdings() const { return *holdings_; }

  /// Collective. Lets each keeper know what all disks have now.
  void exchange();
  /// Collective. Brings the files to this disk, where they get their names once all are whole. Returns the
  /// first failure of any keeper, or "".
  [[nodiscard]] std::string fetch(const std::vector<Order>& orders, const FetchProgress& on_progress);
  /// Removes those of this disk's expendable copies that are `is_outdated`.
  void remove(const std::function<bool(const Holding&)>& is_outdated);
  /// Collective. Returns the first text that is not empty, with the name of its host.
  [[nodiscard]] std::string first_failure(const std::string& own);

 private:
  /// Returns a file of this disk with these contents. Only what its catalog has can be read.
  [[nodiscard]] const Holding* source_of(const std::string& hash) const;
  /// Chooses the temporary path, and fills it if this disk has the contents.
  [[nodiscard]] Arrival prepare(const Order& order, std::size_t number) const;
  [[nodiscard]] std::string transfer(const std::vector<Order>& orders, const std::vector<Arrival>& arrivals,
                                     const FetchProgress& on_progress);

  Site site_;
  Catalog catalog_;
  comm::Control& keepers_;
  std::unique_ptr<Holdings> holdings_;
};

/// Returns the root for the replicas of this writer's part of a save.
[[nodiscard]] std::string shelf_for(const SavedFile& file, const SaveManifest& manifest);

}  // namespace lockstep::trainer::saves
