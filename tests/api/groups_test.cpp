// Reduce-scatter and all-to-all on all ranks and on groups, compared with the same calls of MPI.
#include <numeric>

#include "tests/api/fixture.h"

namespace lockstep::api_test::groups_test {
namespace {

using Values = std::vector<std::int32_t>;
using Counts = std::vector<std::int64_t>;

/// A lockstep_comm of `ranks`, in this order, and an MPI communicator of the same ranks.
class Members {
 public:
  Members(const lockstep_context* parent, const std::vector<int>& ranks, MPI_Comm reference)
      : mpi(reference) {
    check(lockstep_init_group(parent, ranks.data(), static_cast<int>(ranks.size()), &context));
    check(lockstep_comm_create(context, nullptr, &comm));
    MPI_Comm_rank(mpi, &rank);
    MPI_Comm_size(mpi, &size);
    EXPECT_EQ(lockstep_rank(context), rank);
    EXPECT_EQ(lockstep_size(context), size);
  }
  Members(const Members&) = delete;
  Members& operator=(const Members&) = delete;
  ~Members() {
    EXPECT_EQ(lockstep_comm_free(comm), LOCKSTEP_OK);
    lockstep_finalize(context);
    MPI_Comm_free(&mpi);
  }

  MPI_Comm mpi;
  lockstep_context* context = nullptr;
  lockstep_comm* comm = nullptr;
  int rank = 0, size = 0;
};

MPI_Comm split(MPI_Comm parent, int colour, int key) {
  MPI_Comm part = MPI_COMM_NULL;
  MPI_Comm_split(parent, colour, key, &part);
  return part;
}

std::vector<int> first_ranks(int count) {
  std::vector<int> ranks(count);
  std::iota(ranks.begin(), ranks.end(), 0);
  return ranks;
}

std::int64_t total(const Counts& counts) { return std::reduce(counts.begin(), counts.end()); }

std::vector<int> narrowed(const Counts& counts) { return {counts.begin(), counts.end()}; }

std::vector<int> offsets(const Counts& counts) {
  std::vector<int> starts = narrowed(counts);
  std::exclusive_scan(starts.begin(), starts.end(), starts.begin(), 0);
  return starts;
}

/// Differs between ranks and positions. The last element is not part of the buffer, which may be empty.
Values input_of(int rank, const Counts& counts) {
  Values values(total(counts) + 1);
  std::iota(values.begin(), values.end(), 1'000'000 * (rank + 1));
  return values;
}

lockstep_buffer buffer_of(Values& values) {
  return {values.data(), std::ssize(values) - 1, LOCKSTEP_I32, -1};
}

void expect_reduce_scatter(const Members& group, const Counts& counts, bool equal) {
  Values values = input_of(group.rank, counts), expected(counts[group.rank] + 1);
  MPI_Reduce_scatter(values.data(), expected.data(), narrowed(counts).data(), MPI_INT32_T, MPI_SUM,
                     group.mpi);
  const lockstep_buffer buffer = buffer_of(values);
  check(lockstep_reduce_scatter(group.comm, &buffer, equal ? nullptr : counts.data(), nullptr));
  EXPECT_TRUE(std::equal(expected.begin(), expected.end() - 1, values.begin() + offsets(counts)[group.rank]));
  EXPECT_EQ(values.back(), input_of(group.rank, counts).back());
}

void expect_alltoall(const Members& group, const Counts& sent, bool equal) {
  Counts received(group.size);
  MPI_Alltoall(sent.data(), 1, MPI_INT64_T, received.data(), 1, MPI_INT64_T, group.mpi);
  Values values = input_of(group.rank, sent), actual(total(received) + 1), expected = actual;
  MPI_Alltoallv(values.data(), narrowed(sent).data(), offsets(sent).data(), MPI_INT32_T, expected.data(),
                narrowed(received).data(), offsets(received).data(), MPI_INT32_T, group.mpi);
  const lockstep_buffer input = buffer_of(values), output = buffer_of(actual);
  check(lockstep_alltoall(group.comm, &input, equal ? nullptr : sent.data(), &output,
                          equal ? nullptr : received.data(), "tag"));
  EXPECT_EQ(actual, expected);
}

void expect_results_of_mpi(const Members& group) {
  for (const std::int64_t count : {0, 1, 67, 100'003}) {
    SCOPED_TRACE(count);
    Counts counts(group.size, count);
    expect_reduce_scatter(group, counts, true);
    expect_alltoall(group, counts, true);
    for (int peer = 0; peer < group.size; ++peer) counts[peer] = count * ((peer + 2) % 3);
    expect_reduce_scatter(group, counts, false);
    for (std::int64_t& each : counts) each *= group.rank;  // rank 0 sends nothing
    expect_alltoall(group, counts, false);
  }
}

class Groups : public ::testing::Test {
 protected:
  Context world_{MPI_COMM_WORLD};
  const int rank_ = world_.rank(), size_ = world_.size();
  Members all_{world_.get(), first_ranks(size_), split(MPI_COMM_WORLD, 0, rank_)};
};

TEST_F(Groups, all_ranks_get_the_results_of_mpi) { expect_results_of_mpi(all_); }

TEST_F(Groups, reordered_and_nested_groups_get_the_results_of_mpi) {
  std::vector<int> descending;
  for (int rank = size_ - 1; rank >= 0; --rank) {
    if (rank % 2 == rank_ % 2) descending.push_back(rank);
  }
  const Members half(world_.get(), descending, split(MPI_COMM_WORLD, rank_ % 2, -rank_));
  expect_results_of_mpi(half);
  std::vector<int> reversed = first_ranks(half.size);
  std::ranges::reverse(reversed);
  expect_results_of_mpi(Members(half.context, reversed, split(half.mpi, 0, -half.rank)));
}

TEST_F(Groups, other_ranks_take_no_part_in_creating_a_group) {
  MPI_Comm reference = split(MPI_COMM_WORLD, rank_ < 2 ? 0 : MPI_UNDEFINED, rank_);
  if (rank_ < 2) {
    const Members pair(world_.get(), first_ranks(std::min(size_, 2)), reference);
    expect_alltoall(pair, Counts(pair.size, 1), true);
  }
  MPI_Barrier(MPI_COMM_WORLD);
}

TEST_F(Groups, invalid_ranks_are_rejected) {
  using Ranks = std::vector<int>;
  lockstep_context* group = nullptr;
  for (const Ranks& ranks : {Ranks{rank_, rank_}, Ranks{rank_, size_}, Ranks{-1, rank_}, Ranks{rank_ + 1}}) {
    EXPECT_EQ(lockstep_init_group(world_.get(), ranks.data(), static_cast<int>(ranks.size()), &group),
              LOCKSTEP_ERROR_CONFIG);
  }
  EXPECT_EQ(lockstep_init_group(world_.get(), &rank_, 0, &group), LOCKSTEP_ERROR_CONFIG);
  EXPECT_EQ(lockstep_init_group(world_.get(), nullptr, 1, &group), LOCKSTEP_ERROR_CONFIG);
  EXPECT_EQ(lockstep_init_group(nullptr, &rank_, 1, &group), LOCKSTEP_ERROR_CONFIG);
  EXPECT_EQ(group, nullptr);
}

TEST_F(Groups, invalid_and_mismatched_counts_leave_the_communicator_usable) {
  const Counts ones(size_, 1);
  Values values = input_of(rank_, ones), results = values;
  const lockstep_buffer input = buffer_of(values), output = buffer_of(results);
  for (const Counts& wrong : {Counts(size_, 2), Counts(size_, -1)}) {
    EXPECT_EQ(lockstep_reduce_scatter(all_.comm, &input, wrong.data(), nullptr), LOCKSTEP_ERROR_CONFIG);
    EXPECT_EQ(lockstep_alltoall(all_.comm, &input, nullptr, &output, wrong.data(), nullptr),
              LOCKSTEP_ERROR_CONFIG);
  }
  const lockstep_buffer bytes{results.data(), size_, LOCKSTEP_U8, -1};
  EXPECT_EQ(lockstep_reduce_scatter(all_.comm, &bytes, nullptr, nullptr), LOCKSTEP_ERROR_CONFIG);
  EXPECT_EQ(lockstep_alltoall(all_.comm, &input, nullptr, &bytes, nullptr, nullptr), LOCKSTEP_ERROR_CONFIG);

  // Only the last rank deviates, and its counts are valid by themselves.
  Counts mine = ones;
  if (rank_ == size_ - 1) {
    --mine.front();
    ++mine.back();
  }
  const int mismatch = size_ == 1 ? LOCKSTEP_OK : LOCKSTEP_ERROR_CONFIG;
  EXPECT_EQ(lockstep_reduce_scatter(all_.comm, &input, mine.data(), nullptr), mismatch);
  EXPECT_EQ(lockstep_alltoall(all_.comm, &input, mine.data(), &output, nullptr, nullptr), mismatch);
  EXPECT_EQ(lockstep_alltoall(all_.comm, &input, nullptr, &output, nullptr, rank_ == 0 ? "one" : "other"),
            mismatch);
  expect_reduce_scatter(all_, ones, true);
  expect_alltoall(all_, ones, true);
}

}  // namespace
}  // namespace lockstep::api_test::groups_test
