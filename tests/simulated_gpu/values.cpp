// Real values for PyTorch on the simulated GPU. An operator first runs its own CUDA code, which checks the
// arguments, allocates the results and launches kernels. If it has launched one, its CPU kernel is then
// enqueued on the same stream, on the same memory. Like a kernel, that holds addresses and no references, so
// a tensor that is freed too early, or read without a wait, has wrong values.
#include <ATen/CPUGeneratorImpl.h>
#include <ATen/Context.h>
#include <ATen/core/LegacyTypeDispatch.h>
#include <ATen/core/dispatch/Dispatcher.h>
#include <ATen/ops/from_blob.h>
#include <c10/cuda/CUDAStream.h>
#include <torch/library.h>

#include <mutex>
#include <shared_mutex>

#include "tests/simulated_gpu/runtime/hardware.h"
#include "tests/simulated_gpu/runtime/memory.h"
#include "tests/simulated_gpu/runtime/operation.h"
#include "tests/simulated_gpu/runtime/streams.h"

namespace simulated_gpu {
namespace {

using c10::DispatchKey;
using torch::jit::Stack;

auto& exit_mutex = *new std::shared_mutex;  // PyTorch must not be destroyed under a running operator
bool has_exited = false;
/// On a stream's thread, this generator replaces the default generator, which belongs to the script.
thread_local const at::Generator* stream_generator = nullptr;

bool is_generator(const c10::Argument& argument) {
  const auto optional = argument.type()->cast<c10::OptionalType>();
  return optional != nullptr && optional->getElementType()->kind() == c10::TypeKind::GeneratorType;
}

template <class Visit>
void each_tensor(const Stack& values, const Visit& visit) {
  for (const c10::IValue& value : values) {
    if (value.isTensor()) visit(value.toTensor());
    if (value.isList()) each_tensor(value.toListRef().vec(), visit);
  }
}

/// Returns a CPU tensor on the same memory as a CUDA tensor. A CPU tensor is copied, because kernels receive
/// it by value.
at::Tensor alias(const at::Tensor& tensor) {
  if (!tensor.defined() || tensor.unsafeGetTensorImpl()->is_wrapped_number()) return tensor;
  if (!tensor.is_cuda()) return tensor.clone();
  void* const address = const_cast<void*>(tensor.const_data_ptr());
  at::Tensor same = at::from_blob(address, tensor.sizes(), tensor.strides(), at::dtype(tensor.dtype()));
  same._set_conj(tensor.is_conj());
  same._set_neg(tensor.is_neg());
  return same;
}

c10::IValue on_cpu(const c10::IValue& value) {
  if (value.isTensor()) return alias(value.toTensor());
  if (value.isDevice()) return c10::Device(c10::kCPU);
  if (value.isGenerator()) return {};
  if (!value.isList()) return value;
  c10::impl::GenericList list(value.toList().elementType());
  for (const c10::IValue& each : value.toListRef()) list.push_back(on_cpu(each));
  return list;
}

Stack on_cpu(const Stack& values) {
  Stack converted;
  for (const c10::IValue& value : values) converted.push_back(on_cpu(value));
  return converted;
}

/// Returns a seed that depends only on the CUDA generator's seed and offset, so that restoring the
/// generator's state repeats a run.
std::uint64_t seed_of(const Stack& arguments, c10::Device device) {
  at::Generator generator = at::globalContext().defaultGenerator(device);
  for (const c10::IValue& each : arguments)
    if (each.isGenerator()) generator = each.toGenerator();
  return generator.current_seed() * 0x9e3779b97f4a7c15 + generator.get_offset();
}

/// Runs the operator's CPU kernel and returns the results. `arguments` are aliases, so an in-place operator
/// changes the device memory.
std::vector<at::Tensor> run_on_cpu(const c10::OperatorHandle& op, Stack arguments, std::uint64_t seed) {
  const at::AutoDispatchBelowADInplaceOrView plain;
  const at::Generator generator = at::detail::createCPUGenerator(seed);
  stream_generator = &generator;
  try {
    op.callBoxed(arguments);
  } catch (const std::exception& error) {
    unsupported(c10::toString(op.operator_name()) + " with these arguments: " + error.what());
  }
  stream_generator = nullptr;
  std::vector<at::Tensor> results;
  each_tensor(arguments, [&](const at::Tensor& each) { results.push_back(each); });
  return results;
}

/// Corrects the size of the results of operators such as nonzero(), whose CUDA code has read that size from
/// the device.
void resize_results(const c10::OperatorHandle& op, const Stack& arguments, const Stack& results) {
  if (op.schema().is_mutable()) unsupported(c10::toString(op.operator_name()));
  const DeviceAccess access;
  const std::vector<at::Tensor> computed = run_on_cpu(op, on_cpu(arguments), 0);
  auto next = computed.begin();
  each_tensor(results, [&](const at::Tensor& result) { result.resize_((next++)->sizes()); });
}

c10::Device device_of(const Stack& arguments, const Stack& results) {
  std::optional<c10::Device> device;
  const auto find_device = [&](const at::Tensor& each) {
    if (!device && each.defined() && each.is_cuda()) device = each.device();
  };
  each_tensor(results, find_device);
  each_tensor(arguments, find_device);
  return device.value();
}

/// Returns an operator's traffic if it reads each argument and writes each result once. An argument that is
/// only overwritten, as by copy_(), counts as read too.
std::int64_t traffic_of(const Stack& arguments, const Stack& results) {
  std::int64_t bytes = 0;
  const auto add = [&](const at::Tensor& each) {
    if (each.defined() && each.is_cuda())  // a broadcast tensor is smaller than its shape
      bytes += static_cast<std::int64_t>(std::min(each.nbytes(), each.storage().nbytes()));
  };
  each_tensor(arguments, add);
  each_tensor(results, add);
  return bytes;
}

void enqueue_on_cpu(const c10::OperatorHandle& op, const Stack& arguments, const Stack& results) {
  const c10::Device device = device_of(arguments, results);
  cudaStream_t stream = c10::cuda::getCurrentCUDAStream(device.index()).stream();
  const bool is_random = op.hasTag(at::Tag::nondeterministic_seeded) && !resolve(stream).captured();
  const std::uint64_t seed = is_random ? seed_of(arguments, device) : 0;
  enqueue(stream, [op, seed, inputs = on_cpu(arguments), outputs = on_cpu(results)] {
    const std::shared_lock lock(exit_mutex);
    if (has_exited) return;
    const std::vector<at::Tensor> computed = run_on_cpu(op, inputs, seed);
    auto next = computed.begin();
    each_tensor(outputs, [&](const at::Tensor& output) {
      const at::Tensor& value = *next++;
      // Some results that only the backward pass reads are empty on one kind of device.
      if (!output.defined() || !value.defined() || output.numel() == 0 || value.numel() == 0) return;
      if (output.const_data_ptr() != value.const_data_ptr()) output.copy_(value.reshape(output.sizes()));
    });
  });
}

/// Points `operation` to a new Operation while it lives, and restores the outer one even if the operator
/// throws.
struct Scope {
  Operation own;
  Operation* outer = std::exchange(operation, &own);
  ~Scope() { operation = outer; }
};

/// Runs an operator's CUDA code, and then computes its values. Of nested operators, the innermost one that
/// launches a kernel and has a CPU kernel is computed.
void intercept(const c10::OperatorHandle& op, c10::DispatchKeySet keys, Stack* stack) {
  const auto& parameters = op.schema().arguments();
  const auto first = static_cast<std::ptrdiff_t>(stack->size() - parameters.size());
  const c10::DispatchKeySet below =
      keys & c10::DispatchKeySet(c10::DispatchKeySet::FULL_AFTER, DispatchKey::BackendSelect);
  for (std::size_t i = 0; stream_generator != nullptr && i < parameters.size(); ++i)
    if (is_generator(parameters[i])) (*stack)[static_cast<std::size_t>(first) + i] = *stream_generator;
  if (!keys.has_backend(c10::BackendComponent::CUDABit) || (operation != nullptr && operation->launched))
    return op.redispatchBoxed(below, stack);

  const Stack arguments(stack->begin() + first, stack->end());
  Scope scope;
  op.redispatchBoxed(below, stack);
  if (!scope.own.launched) return;
  if (hardware.values != 0 && !op.hasComputedKernelForDispatchKey(DispatchKey::CPU)) {
    if (scope.outer == nullptr) unsupported(c10::toString(op.operator_name()) + ", which has no CPU kernel");
    *scope.outer = scope.own;
    return;
  }
  const Stack results(stack->begin() + first, stack->end());
  charge_traffic(c10::cuda::getCurrentCUDAStream(device_of(arguments, results).index()).stream(),
                 traffic_of(arguments, results));
  if (hardware.values == 0) return;
  // An operator that returns a bool, such as equal(), has already waited for the stream.
  if (results.size() == 1 && results[0].isBool()) {
    const DeviceAccess access;
    Stack computed = on_cpu(arguments);
    op.callBoxed(computed);
    stack->back() = computed[0];
    return;
  }
  if (scope.own.read_back) resize_results(op, arguments, results);
  enqueue_on_cpu(op, arguments, results);
}

/// Registers intercept() for the operators at BackendSelect, which is the last dispatch key before the
/// devices and is active on all threads.
bool install() {
  auto& library =
      *new torch::Library(torch::Library::IMPL, "aten", DispatchKey::BackendSelect, __FILE__, __LINE__);
  auto& dispatcher = c10::Dispatcher::singleton();
  for (const c10::OperatorName& name : dispatcher.getAllOpNames()) {
    const std::optional<c10::OperatorHandle> op = dispatcher.findSchema(name);
    if (!op || name.getNamespace() != "aten" || op->hasKernelForDispatchKey(DispatchKey::BackendSelect) ||
        (op->hasKernelForDispatchKey(DispatchKey::CompositeImplicitAutograd) &&
         !op->hasKernelForDispatchKey(DispatchKey::CUDA)))
      continue;
    library.impl(c10::toString(name).c_str(), torch::CppFunction::makeFromBoxedFunction<&intercept>());
  }
  if (hardware.values == 0) return true;
  // These features are disabled because they call operators that have no CPU kernel.
  at::globalContext().setUserEnabledCuDNN(false);
  at::globalContext().setSDPUseFlash(false);
  at::globalContext().setSDPUseMemEfficient(false);
  at::globalContext().setSDPUseCuDNN(false);
  return std::atexit([] {
           const std::unique_lock lock(exit_mutex);
           has_exited = true;
         }) == 0;
}
[[maybe_unused]] const bool kInstalled = install();

}  // namespace
}  // namespace simulated_gpu
