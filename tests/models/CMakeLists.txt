lockstep_test(
  models
  LABELS sanitize
  SOURCES flops_test.cpp
          init_test.cpp
          model_plan_test.cpp
          norm_check_test.cpp
          whitening_test.cpp
  ALONE models_test.cpp shape_refusal_test.cpp
  LINKS lockstep::models)

lockstep_test(
  models_ops
  LABELS sanitize
  SOURCES gradient_test.cpp
          one_kernel.cpp
          rotary_test.cpp
  ALONE reference_test.cpp
  LINKS lockstep::models)

lockstep_test(
  models_conformance
  LABELS sanitize
  SOURCES conformance_test.cpp
  LINKS lockstep::models)

lockstep_test(
  models_executor
  LABELS sanitize
  SOURCES executor_test.cpp
          fusion_test.cpp
          graph_test.cpp
          plan_test.cpp
          recompute_test.cpp
          whole_graph.cpp
  LINKS lockstep::models)

# Promises that hold on every backend that is built. Not sanitized, for the cpu backend's sake.
lockstep_test(
  models_backends
  SOURCES ../tools/bench/bench_families_test.cpp
          fusion_patterns_test.cpp
          loss_values_test.cpp
          sum_hook_test.cpp
  ALONE ../tools/bench/bench_step_test.cpp
  LINKS lockstep::models nlohmann_json::nlohmann_json)

# The ONNX operator vectors, once per backend.
set(onnx_sources onnx/onnx_cases.cpp onnx/onnx_graph.cpp onnx/onnx_products.cpp onnx/onnx_rows.cpp onnx/onnx_runner.cpp onnx/onnx_test.cpp onnx/onnx_windows.cpp)
set(onnx_links lockstep::models lockstep_hdf5 nlohmann_json::nlohmann_json)
lockstep_test(models_onnx LABELS sanitize SOURCES ${onnx_sources} LINKS ${onnx_links})
target_compile_definitions(test_models_onnx PRIVATE LOCKSTEP_ONNX_BACKEND="reference")

# What one operation of a backend is held to, for every backend.
set(op_case_sources ../support/ops/op_cases.cpp ../support/ops/op_cases_convolution.cpp ../support/ops/op_cases_image.cpp ../support/ops/op_cases_loss.cpp ../support/ops/op_cases_sequence.cpp ../support/ops/twin.cpp)

# The operations on oneDNN against the reference. Not sanitized: oneDNN and OpenMP are not instrumented.
if(dnnl_FOUND)
  lockstep_test(
    models_cpu
    SOURCES cpu/cpu_batch_norm_test.cpp
            cpu/cpu_layer_norm_test.cpp
            cpu/cpu_odd_sizes_test.cpp
            cpu/cpu_ops_test.cpp
            cpu/cpu_rows_test.cpp
            cpu/cpu_winograd_test.cpp
            cpu/cpu_wide_loss_test.cpp
            ../support/ops/train_once.cpp
            ${op_case_sources}
    ALONE cpu/cpu_models_test.cpp
    LINKS lockstep::models)
  lockstep_test(models_onnx_cpu SOURCES ${onnx_sources} LINKS ${onnx_links})
  target_compile_definitions(test_models_onnx_cpu PRIVATE LOCKSTEP_ONNX_BACKEND="cpu")
endif()

# The same on a GPU.
if(LOCKSTEP_CUDA)
  list(TRANSFORM op_case_sources PREPEND "${CMAKE_CURRENT_SOURCE_DIR}/")
  add_subdirectory(cuda)
endif()
