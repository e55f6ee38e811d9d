// A script's saves on separate disks: no last copy is removed or replaced, and a catalog names only what
// exists.
#include <gtest/gtest.h>

#include <chrono>
#include <cstdint>
#include <filesystem>
#include <fstream>
#include <set>
#include <string>
#include <thread>

#include "core/error.h"
#include "job/saves/catalog.h"
#include "job/saves/holdings.h"
#include "job/saves/store.h"
#include "tests/support/scratch_directory.h"

namespace lockstep::trainer::saves::saves_test {
namespace {

using Paths = std::set<std::string>;
constexpr const char* kName = "step-1/state.pt";
constexpr const char* kShelf = "replicas-1";

void write(const std::filesystem::path& file, const std::string& text) {
  std::filesystem::create_directories(file.parent_path());
  std::ofstream(file) << text;
}

class Disk {
  ScratchDirectory scratch_;

 public:
  explicit Disk(int keeper) : catalog(site.store, keeper) { site.open(); }

  /// Writes the file as a script would, and records it in launch 1.
  SavedFile save(const std::string& text) {
    write(site.base / kName, text);
    catalog.read_clocks({{0, {.number = 1, .keeper = catalog.inventory().keeper}}});
    catalog.refresh({listing(kName, "")}, false);
    catalog.hash({kName});
    return catalog.inventory().held.at(0).file;
  }
  [[nodiscard]] Holding listing(const std::string& name, const std::string& root) const {
    return {.file = {.name = name, .role = Role::state},
            .path = site.path_of(name, root),
            .root = root,
            .reading = {.is_listed = true}};
  }
  [[nodiscard]] Arrival arrival(const SavedFile& file, const std::string& text,
                                const std::string& root) const {
    Arrival result{site.store / "arrived", listing(file.name, root)};
    result.holding.file = file;
    write(result.partial, text);
    return result;
  }

  Site site{.store = scratch_.file("store/0"), .base = scratch_.file("ckpt")};
  Catalog catalog;
};

/// The first disk has an original, and the second its replica.
class Replica : public testing::Test {
 protected:
  Replica() { second_.catalog.publish({second_.arrival(file_, "one", kShelf)}, {}); }
  [[nodiscard]] Paths expendable() const {
    return Holdings({first_.catalog.inventory(), second_.catalog.inventory()}).expendable(1);
  }

  Disk first_{0}, second_{1};
  const SavedFile file_ = first_.save("one");
  const Paths replica_{second_.site.path_of(kName, kShelf)};
};

TEST_F(Replica, with_its_original_is_expendable_and_alone_is_not) {
  EXPECT_EQ(expendable(), replica_);
  EXPECT_EQ(Holdings({second_.catalog.inventory()}).expendable(1), Paths());
}

TEST_F(Replica, stays_while_its_original_lacks_a_hash_although_that_is_a_source) {
  Inventory first = first_.catalog.inventory();
  first.held[0].file.hash.clear();
  const Holdings holdings({first, second_.catalog.inventory()});
  EXPECT_EQ(holdings.sources(*holdings.named(kName).at(0)).size(), 2U);
  EXPECT_EQ(holdings.expendable(1), Paths());
}

TEST_F(Replica, of_a_file_that_the_script_has_removed_is_expendable) {
  std::filesystem::remove_all(first_.site.base / "step-1");
  first_.catalog.refresh({}, false);
  EXPECT_EQ(expendable(), replica_);
}

TEST_F(Replica, of_a_file_that_cannot_be_read_stays) {
  // Permissions would not stop root, but a loop of links does.
  std::filesystem::remove_all(first_.site.base / "step-1");
  std::filesystem::create_symlink("step-1", first_.site.base / "step-1");
  first_.catalog.refresh({}, false);
  EXPECT_EQ(expendable(), Paths());
}

TEST_F(Replica, has_the_time_of_its_original_and_is_known_to_the_next_launch) {
  Catalog next(second_.site.store, 1);
  next.refresh({}, false);
  ASSERT_EQ(next.inventory().held.size(), 1U);
  EXPECT_TRUE(next.inventory().held[0].is_copy);
  EXPECT_EQ(std::filesystem::last_write_time(second_.site.absolute(*replica_.begin())),
            std::filesystem::last_write_time(first_.site.base / kName));
}

TEST_F(Replica, with_other_bytes_of_the_same_size_is_rejected) {
  EXPECT_THROW(second_.catalog.publish({second_.arrival(file_, "two", "")}, {}), Error);
  EXPECT_FALSE(std::filesystem::exists(second_.site.base / kName));
}

TEST_F(Replica, never_replaces_a_file_of_the_script) {
  Disk third(2);
  third.save("other");
  const Paths own{third.site.path_of(kName, "")};
  EXPECT_THROW(third.catalog.publish({third.arrival(file_, "one", "")}, own), Error);
  third.catalog.remove(own);
  EXPECT_EQ(std::filesystem::file_size(third.site.base / kName), 5U);
}

TEST_F(Replica, that_is_the_last_copy_makes_way_for_a_later_one_and_stays_known) {
  const SavedFile later = Disk(2).save("later");
  second_.catalog.publish({second_.arrival(later, "later", kShelf)}, {});
  Catalog next(second_.site.store, 1);
  next.refresh({}, false);
  Paths hashes;
  for (const Holding& each : next.inventory().held) hashes.insert(each.file.hash);
  EXPECT_EQ(hashes, (Paths{file_.hash, later.hash}));
  EXPECT_EQ(std::filesystem::file_size(second_.site.absolute(*replica_.begin())), 5U);
}

TEST_F(Replica, that_cannot_be_placed_is_not_reported_but_already_had_its_time) {
  Disk third(2);
  write(third.site.store / kShelf, "a file in place of the shelf");
  const Arrival arrival = third.arrival(file_, "one", kShelf);
  EXPECT_THROW(third.catalog.publish({arrival}, {}), Error);
  EXPECT_TRUE(third.catalog.inventory().held.empty());
  EXPECT_EQ(std::filesystem::last_write_time(arrival.partial),
            std::filesystem::last_write_time(first_.site.base / kName));
}

TEST(DatedFile, written_again_with_the_same_bytes_and_date_belongs_to_the_later_launch) {
  Disk disk(0);
  const std::filesystem::path file = disk.site.base / kName;
  const auto date = std::filesystem::file_time_type::clock::now() - std::chrono::hours(1);
  for (int launch = 0; launch < 2; ++launch) {
    const std::int64_t began_ns =
        std::chrono::system_clock::now().time_since_epoch() / std::chrono::nanoseconds(1);
    ClockWriter clock(disk.site.store, began_ns, 0);
    clock.tick(0, 0);
    clock.tick(1, 1);
    std::this_thread::sleep_for(std::chrono::milliseconds(50));  // the times of files lag by a jiffy
    write(file, "one");
    std::filesystem::last_write_time(file, date);
    disk.catalog.read_clocks({{began_ns, {.number = began_ns}}});
    disk.catalog.refresh({disk.listing(kName, "")}, false);
    disk.catalog.hash({kName});
    EXPECT_EQ(disk.catalog.inventory().held.at(0).file.launch.number, began_ns);
  }
}

/// Returns whether the store keeps its replicas at the next launch, after this change to the place.
template <class Change>
bool keeps_replicas(const Change& change) {
  const ScratchDirectory scratch;
  const Site site{.store = scratch.file("store/0"), .base = scratch.file("out/last.pt")};
  site.open();
  write(site.base, "one");
  write(site.store / kShelf / "last.pt", "two");
  site.note_place();
  change(site);
  site.open();
  return std::filesystem::exists(site.store / kShelf);
}

TEST(Store, is_emptied_only_if_the_user_has_removed_the_place) {
  EXPECT_FALSE(keeps_replicas([](const Site& site) { std::filesystem::remove(site.base); }));
  EXPECT_TRUE(keeps_replicas([](const Site& site) {
    site.untie_file();
    std::filesystem::remove(site.base);
  }));
  EXPECT_TRUE(keeps_replicas([](const Site& site) {
    std::filesystem::remove_all(site.base.parent_path());
    std::filesystem::create_symlink("out", site.base.parent_path());
  }));
}

}  // namespace
}  // namespace lockstep::trainer::saves::saves_test
