package picker

import (
	"context"

	extproc "github.com/envoyproxy/go-control-plane/envoy/service/ext_proc/v3"
	"google.golang.org/grpc/codes"
	health "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"
)

// healthService answers gRPC health checks, under the names that pickers' manifests use.
type healthService struct {
	health.UnimplementedHealthServer
	ready func() bool
}

// Check fails with NotFound for an unknown service.
func (h healthService) Check(_ context.Context, r *health.HealthCheckRequest) (*health.HealthCheckResponse, error) {
	answer := &health.HealthCheckResponse{Status: health.HealthCheckResponse_SERVING}
	switch r.GetService() {
	case "liveness":
	case "", "readiness", "inference-extension", extproc.ExternalProcessor_ServiceDesc.ServiceName:
		if !h.ready() {
			answer.Status = health.HealthCheckResponse_NOT_SERVING
		}
	default:
		return nil, status.Errorf(codes.NotFound, "no service %.80q: want liveness, readiness or an empty name", r.GetService())
	}
	return answer, nil
}
