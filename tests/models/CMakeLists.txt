lockstep_test(
  models
  SOURCES conformance_test.cpp executor_test.cpp flops_test.cpp fusion_test.cpp gradient_test.cpp graph_test.cpp init_test.cpp
          model_plan_test.cpp models_test.cpp norm_check_test.cpp one_kernel.cpp plan_test.cpp recompute_test.cpp reference_test.cpp
          rotary_test.cpp shape_refusal_test.cpp whitening_test.cpp whole_graph.cpp
  UNSANITIZED detector_test.cpp fusion_patterns_test.cpp loss_values_test.cpp sum_hook_test.cpp
  LINKS lockstep::models)

add_subdirectory(onnx)
if(dnnl_FOUND)
  add_subdirectory(cpu)
endif()
if(LOCKSTEP_CUDA)
  add_subdirectory(cuda)
endif()
