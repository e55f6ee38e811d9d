// The functions of lockstep/collectives.h on host memory.
#include <list>
#include <numeric>

#include "tests/api/fixture.h"

namespace lockstep::api_test::collectives_test {
namespace {

/// The tensors that lockstep_exchange_save() lends on all ranks, which list the same shapes in the same
/// order.
struct SavedState {
  static int keep(void* self, const lockstep_tensor* tensor) {
    constexpr std::array<std::int64_t, 8> kBytes{8, 4, 2, 2, 8, 4, 2, 1};  // by lockstep_dtype
    auto& state = *static_cast<SavedState*>(self);
    const auto& shape = state.shapes.emplace_back(tensor->shape, tensor->shape + tensor->ndim);
    const auto size = std::reduce(shape.begin(), shape.end(), kBytes.at(tensor->dtype), std::multiplies());
    const auto* first = static_cast<const char*>(tensor->data);
    for (int root = 0; root < state.ranks; ++root) {
      const char* name = state.share(tensor->name, root);
      state.tensors.push_back(
          {name, tensor->dtype, tensor->ndim, shape.data(), state.share({first, first + size}, root)});
    }
    return LOCKSTEP_OK;
  }
  const char* share(std::string own, int root) {
    MPI_Bcast(own.data(), static_cast<int>(own.size()), MPI_CHAR, root, MPI_COMM_WORLD);
    return bytes.emplace_back(std::move(own)).c_str();
  }
  int ranks = 1;
  std::list<std::string> bytes;
  std::list<std::vector<std::int64_t>> shapes;
  std::vector<lockstep_tensor> tensors;
};

class Collectives : public ::testing::Test {
 protected:
  static constexpr std::int64_t kElements = 67;

  void SetUp() override { check(lockstep_comm_create(context_.get(), nullptr, &comm_)); }
  void TearDown() override { check(lockstep_comm_free(comm_)); }

  lockstep_exchange* create_exchange(std::vector<const char*> settings) {
    const std::array<std::int64_t, 2> shape{1, kElements};  // vectors would not be compressed
    const std::array<lockstep_parameter, 2> parameters{{{"a", shape.data(), 2}, {"b", shape.data(), 2}}};
    settings.push_back(nullptr);
    lockstep_exchange* exchange = nullptr;
    check(lockstep_exchange_create(comm_, parameters.data(), 2, -1, settings.data(), &exchange));
    return exchange;
  }

  /// Exchanges the gradients (rank + 1) * index, and returns the sums of the second parameter.
  std::vector<float> step(lockstep_exchange* exchange) {
    float* const* gradients = lockstep_exchange_describe(exchange)->gradients;
    for (int parameter = 0; parameter < 2; ++parameter) {
      for (int i = 0; i < kElements; ++i) gradients[parameter][i] = static_cast<float>((rank_ + 1) * i);
      check(lockstep_exchange_ready(exchange, parameter + 1, 0.1F));
    }
    check(lockstep_exchange_finish(exchange));
    return {gradients[1], gradients[1] + kElements};
  }

  Context context_{MPI_COMM_WORLD};
  const int rank_ = context_.rank(), size_ = context_.size(), rank_sum_ = size_ * (size_ + 1) / 2;
  lockstep_comm* comm_ = nullptr;
};

TEST_F(Collectives, sum_gather_and_broadcast) {
  using Values = std::vector<std::int32_t>;
  for (const std::int64_t count : {0, 1, 67, 100'003}) {
    Values values(count, rank_ + 1), all(count * size_), expected;
    const lockstep_buffer buffer{values.data(), count, LOCKSTEP_I32, -1};
    check(lockstep_allgather(comm_, &buffer, all.data(), nullptr));
    for (int rank = 0; rank < size_; ++rank) expected.insert(expected.end(), count, rank + 1);
    EXPECT_EQ(all, expected);
    check(lockstep_allreduce(comm_, &buffer, "sum"));
    EXPECT_EQ(values, Values(count, rank_sum_));
    std::ranges::fill(values, rank_);
    check(lockstep_broadcast(comm_, &buffer, size_ - 1, nullptr));
    EXPECT_EQ(values, Values(count, size_ - 1));
  }
}

TEST_F(Collectives, invalid_calls_leave_the_communicator_usable) {
  float value = 1;
  for (const lockstep_buffer buffer : {lockstep_buffer{nullptr, 1, LOCKSTEP_F32, -1},
                                       {&value, -1, LOCKSTEP_F32, -1},
                                       {&value, 1, LOCKSTEP_U8 + 1, -1}})
    EXPECT_EQ(lockstep_allreduce(comm_, &buffer, nullptr), LOCKSTEP_ERROR_CONFIG);
  EXPECT_EQ(lockstep_allreduce(comm_, nullptr, nullptr), LOCKSTEP_ERROR_CONFIG);
  EXPECT_THROW(create_exchange({"compress.name=unknown"}), Error);
  EXPECT_EQ(lockstep_exchange_finish(create_exchange({})), LOCKSTEP_ERROR_CONFIG);
  EXPECT_EQ(lockstep_barrier(comm_, rank_ == 0 ? "one" : "other"),
            size_ == 1 ? LOCKSTEP_OK : LOCKSTEP_ERROR_CONFIG);
  EXPECT_EQ(lockstep_barrier(comm_, nullptr), LOCKSTEP_OK);
}

TEST_F(Collectives, exchange_sums_gradients_after_a_cancelled_step) {
  lockstep_exchange* exchange = create_exchange({});
  if (rank_ == 0) check(lockstep_exchange_ready(exchange, 2, 0.1F));
  check(lockstep_exchange_cancel(exchange));
  const std::vector<float> sums = step(exchange);
  for (int i = 0; i < kElements; ++i) EXPECT_EQ(sums[i], static_cast<float>(rank_sum_ * i));
  check(lockstep_exchange_free(exchange));
}

TEST_F(Collectives, compressor_state_is_restored) {
  const std::vector<const char*> topk{"compress.name=topk", "compress.min_elements=16",
                                      "compress.exact_steps=0"};
  lockstep_exchange* original = create_exchange(topk);
  step(original);
  SavedState state{.ranks = size_};
  check(lockstep_exchange_save(original, SavedState::keep, &state));
  lockstep_exchange* restored = create_exchange(topk);
  check(lockstep_exchange_load(restored, state.tensors.data(), std::ssize(state.tensors)));
  const std::vector<float> second = step(original);
  EXPECT_EQ(step(restored), second);
  EXPECT_TRUE(size_ == 1 || step(create_exchange(topk)) != second);  // one rank sends nothing
}

}  // namespace
}  // namespace lockstep::api_test::collectives_test
