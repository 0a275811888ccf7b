//go:build linux

package lab

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	authentication "k8s.io/api/authentication/v1"
	core "k8s.io/api/core/v1"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// entrypoint is where every image has its program.
const entrypoint = "/kvca"

func (p *pod) root() string { return filepath.Join(p.lab.dir, "pods", string(p.UID)) }

// writeImage fills the root folder with the image's program and the resolver's files.
func (p *pod) writeImage() error {
	_, tag, _ := strings.Cut(p.spec().Image, ":")
	program, known := p.lab.images[tag]
	if !known {
		return fmt.Errorf("the lab has no image with the tag %q", tag)
	}
	resolver := fmt.Appendf(nil, "nameserver %s\nsearch %s.svc.cluster.local svc.cluster.local\noptions ndots:5\n", hostAddress, p.Namespace)
	return errors.Join(
		p.writeFile("/etc/resolv.conf", resolver, 0o644),
		p.writeFile("/etc/hosts", []byte("127.0.0.1 localhost\n"), 0o644),
		os.Link(program, p.root()+entrypoint),
	)
}

// writeFile replaces a file of the container in one step, if its content has changed.
func (p *pod) writeFile(name string, content []byte, mode os.FileMode) error {
	name = filepath.Join(p.root(), name)
	old, err := os.ReadFile(name)
	if err == nil && bytes.Equal(old, content) {
		return nil
	}
	next := name + ".next"
	return errors.Join(
		os.MkdirAll(filepath.Dir(name), 0o755),
		os.WriteFile(next, content, mode),
		os.Chown(next, 0, idOrRoot(p.Spec.SecurityContext.FSGroup)),
		os.Rename(next, name),
	)
}

// AddStorageClass creates the default StorageClass, which is named lab.
func (l *Lab) AddStorageClass() error {
	_, err := l.Shell(`kubectl create -f - <<END
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: lab, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}
provisioner: lab
END`)
	return err
}

// mountClaim mounts a directory that lasts as long as the claim. Like the kubelet, it leaves the
// directory to root, and gives the pod's fsGroup access to all files in it.
func (p *pod) mountClaim(ctx context.Context, name, path string) error {
	claim, err := p.lab.core.PersistentVolumeClaims(p.Namespace).Get(ctx, name, meta.GetOptions{})
	if err != nil {
		return err
	}
	if claim.Spec.StorageClassName == nil {
		return fmt.Errorf("the claim %s has no StorageClass", name)
	}
	_, err = p.lab.Shell(fmt.Sprintf(`volume=claims/%s target=%q
		mountpoint -q "$target" && exit
		mkdir -p $volume/lost+found "$target"
		chgrp -R %d $volume
		chmod -R g+rwX $volume
		find $volume -type d -exec chmod g+s {} +
		mount --bind $volume "$target"`, claim.UID, p.root()+path, idOrRoot(p.Spec.SecurityContext.FSGroup)))
	return err
}

func (p *pod) writeVolumes(ctx context.Context) error {
	volumes := make(map[string]core.Volume)
	for _, v := range p.Spec.Volumes {
		volumes[v.Name] = v
	}
	for _, mount := range p.spec().VolumeMounts {
		if claim := volumes[mount.Name].PersistentVolumeClaim; claim != nil {
			if err := p.mountClaim(ctx, claim.ClaimName, mount.MountPath); err != nil {
				return fmt.Errorf("volume %s: %w", mount.Name, err)
			}
			continue
		}
		volume := asProjected(volumes[mount.Name])
		if volume == nil {
			return fmt.Errorf("volume %s: want configMap, downwardAPI, projected or persistentVolumeClaim", mount.Name)
		}
		for _, source := range volume.Sources {
			files, err := p.readSource(ctx, source)
			for name, content := range files {
				err = errors.Join(err, p.writeFile(mount.MountPath+"/"+name, content, os.FileMode(*volume.DefaultMode)))
			}
			if err != nil {
				return fmt.Errorf("volume %s: %w", mount.Name, err)
			}
		}
	}
	return nil
}

// asProjected returns the projected volume that has the same files, or nil.
func asProjected(v core.Volume) *core.ProjectedVolumeSource {
	switch {
	case v.ConfigMap != nil:
		source := core.VolumeProjection{ConfigMap: &core.ConfigMapProjection{LocalObjectReference: v.ConfigMap.LocalObjectReference}}
		return &core.ProjectedVolumeSource{Sources: []core.VolumeProjection{source}, DefaultMode: v.ConfigMap.DefaultMode}
	case v.DownwardAPI != nil:
		source := core.VolumeProjection{DownwardAPI: &core.DownwardAPIProjection{Items: v.DownwardAPI.Items}}
		return &core.ProjectedVolumeSource{Sources: []core.VolumeProjection{source}, DefaultMode: v.DownwardAPI.DefaultMode}
	}
	return v.Projected
}

// readSource returns the files of one part of a volume, by name.
func (p *pod) readSource(ctx context.Context, source core.VolumeProjection) (map[string][]byte, error) {
	files := make(map[string][]byte)
	switch {
	case source.Secret != nil:
		secret, err := p.lab.core.Secrets(p.Namespace).Get(ctx, source.Secret.Name, meta.GetOptions{})
		if err != nil {
			return nil, err
		}
		files = secret.Data
	case source.ConfigMap != nil:
		configMap, err := p.lab.core.ConfigMaps(p.Namespace).Get(ctx, source.ConfigMap.Name, meta.GetOptions{})
		if err != nil {
			return nil, err
		}
		for name, text := range configMap.Data {
			files[name] = []byte(text)
		}
	case source.DownwardAPI != nil:
		for _, item := range source.DownwardAPI.Items {
			files[item.Path] = []byte(p.field(item.FieldRef))
		}
	case source.ServiceAccountToken != nil:
		token, err := p.lab.core.ServiceAccounts(p.Namespace).CreateToken(ctx, p.Spec.ServiceAccountName, &authentication.TokenRequest{}, meta.CreateOptions{})
		if err != nil {
			return nil, err
		}
		files[source.ServiceAccountToken.Path] = []byte(token.Status.Token)
	}
	return files, nil
}

// field returns a value of the downward API, or "" for one that the lab does not set.
func (p *pod) field(selector *core.ObjectFieldSelector) string {
	fields := map[string]string{"metadata.name": p.Name, "metadata.namespace": p.Namespace, "status.podIP": p.address}
	for key, value := range p.Annotations {
		fields["metadata.annotations['"+key+"']"] = value
	}
	return fields[selector.FieldPath]
}
