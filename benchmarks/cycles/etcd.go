package main

import "fmt"

const etcdTTL = 60

// etcd checks out a seat with a transaction that creates the seat's key, and checks it in by
// deleting the key.
//
// Each client starts at a different seat, so there is no contention. The key expires with the
// client's lease.
type etcd struct {
	rpc   *grpc
	key   string
	lease uint64
}

func dialEtcd(place Place) (Client, error) {
	rpc, err := dialGRPC(place.Address)
	if err != nil {
		return nil, err
	}
	e := &etcd{rpc: rpc, key: fmt.Sprintf("cad/%d", place.Number%seats)}
	return e, e.grant()
}

func (e *etcd) Take(*User) (bool, error) {
	compare := append(bytesField(3, []byte(e.key)), numberField(4, 0)...) // version 0: no such key
	put := append(bytesField(1, []byte(e.key)), bytesField(2, []byte("ann@ws12"))...)
	put = append(put, numberField(3, e.lease)...)
	request := append(bytesField(1, compare), bytesField(2, bytesField(2, put))...)
	answer, err := e.rpc.call("/etcdserverpb.KV/Txn", request)
	return numberOf(answer, 2) == 1, err
}

func (e *etcd) Give() error {
	answer, err := e.rpc.call("/etcdserverpb.KV/DeleteRange", bytesField(1, []byte(e.key)))
	if err == nil && numberOf(answer, 2) != 1 {
		err = fmt.Errorf("the seat was lost")
	}
	return err
}

func (e *etcd) grant() error {
	answer, err := e.rpc.call("/etcdserverpb.Lease/LeaseGrant", numberField(1, etcdTTL))
	e.lease = numberOf(answer, 2)
	return err
}

// etcdLeasePerSeat creates one lease per checkout, so that each seat can expire on its own.
type etcdLeasePerSeat struct{ etcd }

func dialEtcdLeasePerSeat(place Place) (Client, error) {
	client, err := dialEtcd(place)
	if err != nil {
		return nil, err
	}
	return &etcdLeasePerSeat{*client.(*etcd)}, nil
}

func (e *etcdLeasePerSeat) Take(*User) (bool, error) {
	if err := e.grant(); err != nil {
		return false, err
	}
	return e.etcd.Take(nil)
}

// Give revokes the lease, which deletes the key.
func (e *etcdLeasePerSeat) Give() error {
	_, err := e.rpc.call("/etcdserverpb.Lease/LeaseRevoke", numberField(1, e.lease))
	return err
}
